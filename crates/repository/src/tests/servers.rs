//! S3 servers as they are: away, stalling, strict about regions and checksums, loose about ranges, and full.

use super::block_on;
use super::model::{Image, PASSPHRASE, Shop};
use super::server::{Answer, Server};
use crate::bucket::Bucket;
use crate::keys::Cost;
use crate::{Access, Error, Repository, Result, Summary};
use std::time::Duration;

/// A request counts as stalled after a quarter of it.
const PATIENCE: Duration = Duration::from_secs(12);

async fn open(server: &Server, access: Access) -> Result<Shop> {
    let bucket = Bucket::open(&server.location(), access).await?;
    Ok(Shop::of(Repository::init_in(bucket, "server", PASSPHRASE, Cost { memory_kib: 8, passes: 1 }).await?.0))
}

async fn with_a_backup() -> (Server, Shop, Summary) {
    let server = Server::start();
    let shop = open(&server, Access { patience: PATIENCE, ..Access::default() }).await.unwrap();
    let backup = shop.back_up(&Image::of(0).write(0..40), None).await.unwrap();
    (server, shop, backup)
}

#[test]
fn a_request_that_is_refused_for_now_or_stalls_is_repeated() {
    block_on(async {
        let (server, shop, backup) = with_a_backup().await;
        let mut answers = vec![
            Answer::Error(503, "SlowDown", ""),
            Answer::Error(400, "RequestTimeout", ""),
            Answer::Body(404, "<html>no backend</html>"),
            Answer::Half,
            Answer::Silence,
        ];
        server.answer(move |request| answers.pop_if(|_| request.key.starts_with("packs")).unwrap_or(Answer::Usual));
        shop.check(&backup).await.unwrap();
        let mut stall = Some(Answer::Silence);
        server.answer(move |request| {
            stall.take_if(|_| request.verb == "PUT" && request.key.starts_with("packs")).unwrap_or(Answer::Usual)
        });
        shop.check(&shop.back_up(&Image::of(0).next().write(0..9), None).await.unwrap()).await.unwrap();
    });
}

#[test]
fn an_outage_is_an_error_in_the_end_and_never_damage() {
    block_on(async {
        let (server, mut shop, backup) = with_a_backup().await;
        shop.repository.bucket.access.patience = Duration::from_millis(300);
        server.answer(|request| {
            if request.key.starts_with("packs") { Answer::Error(503, "SlowDown", "later") } else { Answer::Usual }
        });
        assert!(shop.verify(100).await.unwrap_err().to_string().contains("SlowDown: later"));
        let losses = crate::Losses::default();
        assert!(shop.restore(&backup, "disk", 0, Some(&losses)).await.is_err() && losses.ranges.borrow().is_empty());
    });
}

#[test]
fn a_range_may_come_with_status_200_or_as_the_whole_object() {
    block_on(async {
        let (server, shop, backup) = with_a_backup().await;
        for answer in [|| Answer::RangeWith200, || Answer::WholeObject] {
            server.answer(move |_| answer());
            shop.check(&backup).await.unwrap();
        }
        assert!(shop.repository.bucket.list("damaged").await.unwrap().is_empty());
    });
}

#[test]
fn each_refusal_at_first_contact_says_what_to_do() {
    block_on(async {
        let server = Server::start();
        for (status, code, says) in [
            (400, "AuthorizationHeaderMalformed", "eu-central-1; repeat `weft backup init` with --region"),
            (403, "RequestTimeTooSkewed", "set this machine's clock"),
            (403, "SignatureDoesNotMatch", "check the keys"),
            (404, "NoSuchBucket", "create it first"),
            (404, "NoSuchKey", "--endpoint without the bucket"),
            (400, "", "the right one of http and https"),
        ] {
            server.answer(move |_| Answer::Error(status, code, "it is in eu-central-1"));
            let said = open(&server, Access::default()).await.err().unwrap().to_string();
            assert!(said.contains(says), "{said}");
        }
    });
}

#[test]
fn a_locked_bucket_gets_checksums_and_no_request_that_deletes_or_replaces() {
    block_on(async {
        let server = Server::start();
        server.answer(|request| match &*request.verb {
            "PUT" if !request.headers.contains_key("x-amz-checksum-sha256") => {
                Answer::Error(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
            }
            "PUT" if request.headers.contains_key("if-none-match") => Answer::Usual,
            "PUT" | "DELETE" if request.key == "probe" => Answer::Error(403, "AccessDenied", ""),
            "PUT" | "DELETE" => Answer::Error(400, "Forbidden", "an append-only machine must not even try"),
            _ => Answer::Usual,
        });
        let (shop, image) = (
            open(&server, Access { is_append_only: true, ..Access::default() }).await.unwrap(),
            Image::of(0).write(0..9),
        );
        let powers = shop.repository.powers().await.unwrap();
        assert!(!powers.can_delete && !powers.can_overwrite);
        let first = shop.back_up(&image, None).await.unwrap();
        shop.back_up(&image.next().write([1]), Some(&first)).await.unwrap();
        assert_eq!(shop.check_all().await.unwrap().len(), 2);
    });
}

#[test]
fn a_run_that_fills_the_repository_takes_its_packs_back_and_a_prune_needs_no_space() {
    block_on(async {
        let (server, shop, backup) = with_a_backup().await;
        let (before, mut puts) = (shop.pack_bytes().await, 0);
        server.answer(move |request| {
            puts += usize::from(request.verb == "PUT");
            if request.verb == "PUT" && puts > 2 { Answer::Error(507, "XMinioStorageFull", "") } else { Answer::Usual }
        });
        assert!(matches!(shop.back_up(&Image::of(0).next().write(0..40), None).await, Err(Error::Full)));
        assert_eq!(shop.pack_bytes().await, before);
        assert_eq!(shop.prune(&[backup.id]).await.unwrap().freed_bytes, before);
    });
}

#[test]
fn a_prune_reports_no_free_space_that_a_versioned_bucket_still_holds() {
    block_on(async {
        let (server, shop, backup) = with_a_backup().await;
        let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        server.answer(
            move |request| {
                if request.query.starts_with("versioning") { Answer::Body(200, enabled) } else { Answer::Usual }
            },
        );
        let pruned = shop.prune(&[backup.id]).await.unwrap();
        assert!(pruned.deleted_bytes > 0 && pruned.freed_bytes == 0);
    });
}

#[test]
fn throttling_with_status_403_is_waited_for_and_never_blamed_on_the_keys() {
    block_on(async {
        let (server, mut shop, backup) = with_a_backup().await;
        let throttled = || Answer::Error(403, "RequestRateLimitExceeded", "");
        let mut seen = std::collections::BTreeSet::new();
        server.answer(move |request| {
            if seen.insert((request.verb.clone(), request.key.is_empty())) { throttled() } else { Answer::Usual }
        });
        shop.back_up(&Image::of(0).next().write(0..9), None).await.unwrap();
        shop.prune(&[backup.id]).await.unwrap();
        shop.repository.bucket.access.patience = Duration::ZERO;
        server.answer(move |_| throttled());
        assert!(matches!(shop.repository.bucket.exists("config").await, Err(Error::Store { .. })));
        server.answer(|_| Answer::Error(403, "AccessDenied", ""));
        assert!(matches!(shop.repository.bucket.exists("config").await, Err(Error::Denied { .. })));
    });
}

#[test]
fn a_server_without_conditional_puts_is_asked_once_and_no_object_is_replaced() {
    block_on(async {
        let (server, (refused, refusals)) = (Server::start(), std::sync::mpsc::channel());
        server.answer(move |request| {
            if !request.headers.contains_key("if-none-match") {
                return Answer::Usual;
            }
            refused.send(()).unwrap();
            Answer::Error(501, "NotImplemented", "")
        });
        let shop = open(&server, Access { is_append_only: true, ..Access::default() }).await.unwrap();
        let (backup, bucket) = (shop.back_up(&Image::of(0).write(0..40), None).await.unwrap(), &shop.repository.bucket);
        bucket.put(&bucket.list("packs").await.unwrap()[0].name, "other".into()).await.unwrap();
        shop.check(&backup).await.unwrap();
        assert_eq!(refusals.try_iter().count(), 1);
    });
}
