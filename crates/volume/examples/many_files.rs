//! Makes many empty files in one directory, many at a time. A mount cannot: its kernel lets one thread change a directory.
//!
//! With a development cluster: `cargo xtask dev`, then in another shell
//! `cargo run --release -p weft-volume --example many_files -- weft-data/admin vms many 0 100000`.

use std::error::Error;
use tokio::task::JoinSet;
use weft_proto::namespace::NewInode;
use weft_volume::Volume;

const AT_A_TIME: usize = 128;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [identity, name, directory, from, to] = &arguments[..] else {
        return Err("give an identity, a volume, a directory, the first number and the one after the last".into());
    };
    let numbers = from.parse::<u64>()?..to.parse()?;
    let volume = Volume::connect(identity, name).await?;
    volume.create_directories(directory).await?;

    let mut making = JoinSet::new();
    for number in numbers {
        if making.len() >= AT_A_TIME
            && let Some(made) = making.join_next().await
        {
            made??;
        }
        let (volume, path) = (volume.clone(), format!("{directory}/file-{number}"));
        making.spawn(async move { volume.make(path, NewInode::Regular, 0o644).await });
    }
    making.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(volume.close().await?)
}
