//! How a command reaches the libvirt of another host.
//!
//! The address comes from the command line, and only a plain host name from the volume: a URI can make libvirt run a command.

const HOST_WORD: &str = "{host}";

#[derive(clap::Args)]
pub struct Remote {
    /// libvirt's address of another host; `{host}` stands for its name
    #[arg(long, value_name = "URI", default_value = "qemu+ssh://{host}/system", value_parser = parse_uri)]
    uri: String,
}

fn parse_uri(text: &str) -> Result<String, &'static str> {
    text.contains(HOST_WORD)
        .then(|| text.to_owned())
        .ok_or("--uri needs `{host}` in it, as in qemu+tls://{host}/system")
}

impl Remote {
    /// `None` for what is no host name.
    pub fn uri_of(&self, host: &str) -> Option<String> {
        let is_plain = host.starts_with(|c: char| c.is_ascii_alphanumeric())
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        is_plain.then(|| self.uri.replace(HOST_WORD, host))
    }
}
