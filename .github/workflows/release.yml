# Proves and publishes the release of a tag such as v0.4.0 (docs/internals/RELEASING.md).
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  prove:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: The tag is the version of Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest@0.9.143
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Get the S3 servers and the sources of Proxmox VE
        run: |
          micromamba create --yes --prefix /opt/s3 --channel conda-forge seaweedfs minio-server minio-client garage
          ln -s /opt/s3/bin/weed /opt/s3/bin/minio /opt/s3/bin/mc /opt/s3/bin/garage /usr/local/bin/
          for name in pve-storage pve-common qemu-server; do
            git clone --depth 1 "https://github.com/proxmox/$name" "/opt/proxmox/$name"
          done
      - name: Import the signing key
        env:
          SECRET_KEY: ${{ secrets.WEFT_SECRET_KEY }}
        run: printenv SECRET_KEY | gpg --batch --import
      - run: |
          cargo xtask release --key "$(gpg --list-secret-keys --with-colons | awk -F: '/^fpr/ { print $10; exit }')"
        env:
          WEFT_PROXMOX: /opt/proxmox
          DEBEMAIL: ${{ vars.WEFT_MAINTAINER }}
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files/
          if-no-files-found: error

  # Apart, so that no test runs with the right to publish.
  publish:
    needs: prove
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-files
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md lists the changes." ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
