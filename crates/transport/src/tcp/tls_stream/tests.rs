//! The stream against rustls's own record layer, which earlier releases use, and against altered records.

use super::*;
use crate::Authority;
use crate::mutants::{Mutant, plant};
use crate::quic::{tests_only_client_tls, tests_only_server_tls};
use crate::tests::rig::{CLUSTER, client, node, run};
use tokio_rustls::{TlsAcceptor, TlsConnector};

async fn ends() -> ((TcpStream, Arc<ClientConfig>), (TcpStream, Arc<ServerConfig>)) {
    let (authority, listener) =
        (Authority::create(CLUSTER).unwrap(), tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (
        (dialed, tests_only_client_tls(&authority.issue(&client()).unwrap()).into()),
        (listener.accept().await.unwrap().0, tests_only_server_tls(&authority.issue(&node(1)).unwrap()).into()),
    )
}

async fn pair() -> (TlsStream, TlsStream) {
    let (client, server) = ends().await;
    tokio::try_join!(TlsStream::connect(client.0, client.1), TlsStream::accept(server.0, server.1)).unwrap()
}

fn sealed(stream: &TlsStream, data: &[u8]) -> BytesMut {
    let mut record = BytesMut::new();
    stream.records.borrow_mut().seal(data, &mut record).unwrap();
    record
}

async fn echoes(ours: TlsStream, mut theirs: tokio_rustls::TlsStream<TcpStream>) {
    for (turn, length) in [1, 4096, MOST_DATA_BYTES, MOST_DATA_BYTES + 1, 3 << 20, 100_000].into_iter().enumerate() {
        let mut data = vec![0; length];
        // Zeros at the end look like padding.
        blake3::Hasher::new().finalize_xof().fill(&mut data[..length / 2]);
        match &mut theirs {
            _ if turn % 2 == 0 => ours.records.borrow_mut().records_left = turn as u64,
            tokio_rustls::TlsStream::Client(theirs) => theirs.get_mut().1.refresh_traffic_keys().unwrap(),
            tokio_rustls::TlsStream::Server(theirs) => theirs.get_mut().1.refresh_traffic_keys().unwrap(),
        }
        let echo = async {
            let mut read = vec![0; length];
            theirs.read_exact(&mut read).await?;
            theirs.write_all(&read).await?;
            theirs.flush().await
        };
        let pieces = [&data[..length / 3], &[], &data[length / 3..]];
        assert!(tokio::try_join!(ours.write_all(&pieces, || ()), echo, ours.read_message(length)).unwrap().2 == data);
        assert!(turn % 2 == 0 || ours.records.borrow().records_left == 0, "rustls has asked for a new key");
    }
    theirs.shutdown().await.unwrap();
    assert_eq!(ours.read_message(1).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn records_and_key_updates_are_those_of_rustls_in_both_roles() {
    run(async {
        let (client, server) = ends().await;
        let (ours, theirs) =
            tokio::try_join!(TlsStream::connect(client.0, client.1), TlsAcceptor::from(server.1).accept(server.0))
                .unwrap();
        echoes(ours, theirs.into()).await;
        let (client, server) = ends().await;
        let theirs = TlsConnector::from(client.1).connect("node".try_into().unwrap(), client.0);
        let (ours, theirs) = tokio::try_join!(TlsStream::accept(server.0, server.1), theirs).unwrap();
        echoes(ours, theirs.into()).await;
    });
}

#[test]
fn a_record_that_is_altered_repeated_reflected_or_out_of_order_is_refused() {
    run(async {
        let (sender, receiver) = pair().await;
        let is_refused = |record: &[u8]| {
            let mut data = BytesMut::new();
            receiver.records.borrow_mut().open(record, &mut data).is_err() && data.is_empty()
        };
        let altered = |at: usize| {
            let mut record = sealed(&sender, b"data");
            record[at] ^= 1;
            record
        };
        assert!((1..26).all(|at| is_refused(&altered(at))));
        let intact = sealed(&sender, b"data");
        assert!((0..21).all(|length| is_refused(&intact[..length])));
        assert_eq!([is_refused(&intact), is_refused(&intact)], [false, true]);
        assert!(
            is_refused(&sealed(&sender, b"late")) && is_refused(&sealed(&receiver, b"own")) && is_refused(&altered(0))
        );
        assert!(record_bytes(&[23, 3, 3, 0x41, 1]).is_err());
        plant(Some(Mutant::AcceptForgedRecord));
        assert!(!is_refused(&altered(6)));
    });
}

#[test]
fn a_key_is_replaced_at_its_limit() {
    run(async {
        for bug in [None, Some(Mutant::KeepTrafficKey)] {
            plant(bug);
            let (sender, _) = pair().await;
            sender.records.borrow_mut().records_left = 1;
            let [last, next] = [(); 2].map(|()| sealed(&sender, b"data").len());
            assert_eq!(next > last, bug.is_none());
        }
    });
}

#[test]
fn a_certificate_of_another_authority_ends_the_handshake() {
    run(async {
        let ((client, server), (stranger, _)) = (ends().await, ends().await);
        let mut tls = ClientConfig::clone(&client.1);
        tls.client_auth_cert_resolver = Arc::clone(&stranger.1.client_auth_cert_resolver);
        assert!(
            tokio::join!(TlsStream::connect(client.0, tls.into()), TlsStream::accept(server.0, server.1)).1.is_err()
        );
        let (client, server) = ends().await;
        assert!(
            tokio::join!(TlsStream::connect(client.0, stranger.1), TlsStream::accept(server.0, server.1)).0.is_err()
        );
    });
}
