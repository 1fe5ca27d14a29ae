//! Writes a file into a volume, reads it back, lists the directory, and clears up.
//!
//! With a development cluster: `cargo xtask dev`, then in another shell
//! `cargo run --release -p weft-volume --example first_steps -- weft-data/admin vms`.

use std::error::Error;
use weft_volume::{Access, Volume};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(identity), Some(name)) = (arguments.next(), arguments.next()) else {
        return Err("give the directory of an identity and the name of a volume, for example: /etc/weft vms".into());
    };
    let volume = Volume::connect(&identity, &name).await?;

    volume.create_directories("first-steps").await?;
    let file = volume.create_new("first-steps/hello.txt").await?;
    file.write(0, "Hello, volume!\n").await?;
    // From here on it survives a loss of power, too.
    file.flush().await?;
    file.close().await?;

    let file = volume.open("first-steps/hello.txt", Access::Read).await?;
    let bytes = file.read(0, 4096).await?;
    print!("{}", String::from_utf8_lossy(&bytes));
    file.close().await?;

    let mut entries = volume.list("first-steps").await?;
    while let Some(entry) = entries.next().await? {
        println!("{} has {} bytes", entry.name().display(), entry.metadata().await?.size_bytes);
    }

    volume.remove_file("first-steps/hello.txt").await?;
    volume.remove_directory("first-steps").await?;
    // Without this other hosts would wait for what this program had open until its lease runs out.
    volume.close().await?;
    Ok(())
}
