//! MinIO and Garage over TLS on the loopback of a test's network namespace, and a relay that adds latency.

use crate::cluster::{HEAL_PATIENCE, wait_until};
use crate::program::{output, run};
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

pub const MINIO_PORT: u16 = 9000;
pub const GARAGE_PORT: u16 = 3943;
pub const MINIO_KEYS: [&str; 2] = ["tester", "only-for-this-test"];

/// Processes that end with it.
pub struct S3Server {
    processes: Vec<Child>,
    pub files: PathBuf,
}

impl Drop for S3Server {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}

impl S3Server {
    /// With a self-signed certificate.
    fn prepare(files: PathBuf) -> Self {
        fs::create_dir_all(files.join("certs")).unwrap();
        let words = "req -x509 -newkey rsa:2048 -nodes -keyout private.key -out public.crt -subj /CN=s3 \
                     -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";
        let _ = run(Command::new("openssl").args(words.split_whitespace()).current_dir(files.join("certs")));
        Self { processes: Vec::new(), files }
    }

    fn spawn(&mut self, command: &mut Command) {
        let log = crate::program::append_to(&self.files.join("log")).unwrap();
        self.processes.push(command.current_dir(&self.files).stdout(Stdio::null()).stderr(log).spawn().unwrap());
    }

    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.files.join("certs/public.crt")
    }

    /// What follows the name in `weft backup init`.
    ///
    /// # Panics
    /// When the keys cannot be written.
    #[must_use]
    pub fn location(&self, bucket: &str, port: u16, [id, secret]: [&str; 2]) -> String {
        let keys = self.files.join(format!("{id}.keys"));
        fs::write(&keys, format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}\n")).unwrap();
        let (keys, certificate) = (keys.display(), self.certificate());
        format!(
            "s3://{bucket}/weft --endpoint https://127.0.0.1:{port} --keys-file {keys} --ca-file {}",
            certificate.display()
        )
    }

    /// # Panics
    /// When `minio` and `mc` are not on the path.
    #[must_use]
    pub fn minio(files: &Path) -> Self {
        let mut server = Self::prepare(files.join("minio"));
        server.start_minio();
        server
    }

    /// # Panics
    /// When it does not answer.
    pub fn start_minio(&mut self) {
        let mut minio = Command::new("minio");
        minio.args(["server", "data", "--certs-dir", "certs", "--address", &format!("127.0.0.1:{MINIO_PORT}")]);
        minio.envs([("MINIO_ROOT_USER", MINIO_KEYS[0]), ("MINIO_ROOT_PASSWORD", MINIO_KEYS[1])]);
        self.spawn(minio.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]));
        wait_until("MinIO", HEAL_PATIENCE, || output(&mut self.mc(MINIO_KEYS, "ls s3")).status.success());
    }

    pub fn kill(&mut self) {
        drop(Self { processes: std::mem::take(&mut self.processes), files: PathBuf::new() });
    }

    /// MinIO's client, for which this server is `s3`.
    #[must_use]
    pub fn mc(&self, [id, secret]: [&str; 2], line: &str) -> Command {
        let mut mc = Command::new("mc");
        mc.args(["--config-dir", "mc"])
            .args(line.split(' '))
            .current_dir(&self.files)
            .env("SSL_CERT_FILE", self.certificate());
        mc.env("MC_HOST_s3", format!("https://{id}:{secret}@127.0.0.1:{MINIO_PORT}"));
        mc
    }

    /// With the region `garage` and the bucket `shop`, whose keys it returns. `socat` gives it TLS.
    ///
    /// # Panics
    /// When `garage` is not on the path.
    #[must_use]
    pub fn garage(files: &Path) -> (Self, [&'static str; 2]) {
        const KEYS: [&str; 2] =
            ["GK0123456789abcdef01234567", "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"];
        let mut server = Self::prepare(files.join("garage"));
        let settings = format!(
            "metadata_dir = 'meta'\ndata_dir = 'data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
             rpc_bind_addr = '127.0.0.1:3901'\nrpc_public_addr = '127.0.0.1:3901'\nrpc_secret = '{}'\n\
             [s3_api]\ns3_region = 'garage'\napi_bind_addr = '127.0.0.1:3900'\n",
            KEYS[1]
        );
        let top = server.files.clone();
        fs::write(top.join("garage.toml"), settings).unwrap();
        let garage = |line: &str| {
            let mut garage = Command::new("garage");
            garage.args(["-c", "garage.toml"]).args(line.split(' ')).current_dir(&top);
            garage
        };
        server.spawn(&mut garage("server"));
        let listen = format!(
            "OPENSSL-LISTEN:{GARAGE_PORT},bind=127.0.0.1,fork,reuseaddr,backlog=128,verify=0,cert=certs/public.crt,key=certs/private.key"
        );
        server.spawn(Command::new("socat").args([&listen, "TCP:127.0.0.1:3900"]));
        wait_until("Garage", HEAL_PATIENCE, || output(&mut garage("status")).status.success());
        let node = run(&mut garage("node id -q"));
        for line in [
            &format!("layout assign -z one -c 10G {}", &node[..16]),
            "layout apply --version 1",
            "bucket create shop",
            &format!("key import --yes {} {}", KEYS[0], KEYS[1]),
            &format!("bucket allow --read --write shop --key {}", KEYS[0]),
        ] {
            let _ = run(&mut garage(line));
        }
        (server, KEYS)
    }
}

/// Passes connections to `port` on, each way half a round trip later. Like TCP with Linux's largest default buffer, it has at most 4 MiB
/// under way in a round trip. Returns its own port.
///
/// # Panics
/// When it cannot listen.
#[must_use]
pub fn with_latency(port: u16, round_trip: Duration) -> u16 {
    const PIECE_BYTES: usize = 64 << 10;
    const PIECES_UNDER_WAY: usize = (2 << 20) / PIECE_BYTES;
    let pass = move |mut from: TcpStream, mut to: TcpStream| {
        let _ = to.set_nodelay(true);
        let (sent, arriving) = mpsc::sync_channel::<(Instant, Vec<u8>)>(PIECES_UNDER_WAY);
        std::thread::spawn(move || {
            let mut piece = vec![0; PIECE_BYTES];
            while let Ok(bytes @ 1..) = from.read(&mut piece)
                && sent.send((Instant::now() + round_trip / 2, piece[..bytes].to_vec())).is_ok()
            {}
        });
        std::thread::spawn(move || {
            let _ = arriving.iter().try_for_each(|(due, piece)| {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                to.write_all(&piece)
            });
            let _ = to.shutdown(Shutdown::Write);
        });
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(("127.0.0.1", port)) else { continue };
            pass(client.try_clone().unwrap(), server.try_clone().unwrap());
            pass(server, client);
        }
    });
    own
}
