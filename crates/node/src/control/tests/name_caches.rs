//! The leader's leases and the real cache of one mount, while another host makes a file (design 9.1). No time passes.

use crate::control::leader::name_leases::{Asker, NameLeases};
use crate::lone_metadata::LoneMetadata;
use crate::mutants::{Mutant, plant};
use weft_client::core::{Life, NameCache};
use weft_meta::namespace::cached::Subject;
use weft_meta::{Command, CommandReply, namespace};
use weft_proto::control::ControlReply;
use weft_proto::names::{LeasedRequest, NamesVersion};
use weft_proto::namespace::{Credentials, Mutation, NamespaceReply, NewInode, Notice, Query};
use weft_types::{BootTime, ErrorKind, InodeNumber, RequestNumber, SessionId, VolumeId};

const NOW: BootTime = BootTime::from_millis(10_000);
const NAME: &[u8] = b"disk";
const STAT_ROOT: Query = Query::Attributes { inode: InodeNumber::ROOT };

struct Bench {
    metadata: LoneMetadata,
    volume: VolumeId,
    leases: NameLeases,
    session: SessionId,
    cache: NameCache,
    last_request: RequestNumber,
}

impl Bench {
    /// The mount has cached that there is no such file.
    fn new(mutant: Option<Mutant>) -> Self {
        plant(mutant);
        let mut metadata = LoneMetadata::new();
        let (volume, session) = (metadata.map().volumes[0].id, metadata.open_session());
        let leases = NameLeases::new(1, BootTime::ZERO);
        let mut bench =
            Self { metadata, volume, leases, session, cache: NameCache::default(), last_request: RequestNumber(0) };
        bench.cache.turn_on();
        assert!(!bench.finds_the_file());
        bench
    }

    /// The leader's answer to the mount, which has yet to arrive.
    fn answer(&mut self, query: &Query) -> ControlReply {
        let (view, volume) = (&self.metadata.view, self.volume);
        let (_, tenant) = self.cache.request(self.session, volume, LeasedRequest::Query(query.clone())).without_lease();
        let asker = Asker { volume, tenant, subject: Subject::of(query) };
        let reply = ControlReply::Namespace(Box::new(namespace::query(view, volume, query).unwrap()));
        self.leases.answer(view, &asker, reply, NOW).unwrap().0
    }

    fn ask(&mut self, query: &Query) -> Result<NamespaceReply, ErrorKind> {
        self.cache.find(query, NOW).unwrap_or_else(|| {
            let (asked, reply) = (self.cache.asked(NOW), self.answer(query));
            self.cache.answered(asked, reply)
        })
    }

    fn finds_the_file(&mut self) -> bool {
        self.ask(&Query::Lookup { parent: InodeNumber::ROOT, name: NAME.into() }).is_ok()
    }

    fn create_elsewhere(&mut self) {
        let session = self.metadata.open_session();
        let (parent, name, credentials) = (InodeNumber::ROOT, NAME.into(), Credentials::default());
        let mutation = Mutation::Create { parent, name, new: NewInode::Regular, mode: 0o600, credentials, open: false };
        self.mutate(session, mutation);
    }

    /// Returns when that session is answered. A recall is no faster than the leader makes that answer wait.
    fn mutate(&mut self, session: SessionId, mutation: Mutation) {
        self.last_request.0 += 1;
        let (volume, request) = (self.volume, self.last_request);
        let (reply, changes) =
            self.metadata.command(Command::Mutate { session, request, low_water: request, volume, mutation });
        let CommandReply::Namespace(reply @ Ok(_)) = reply else { panic!("{reply:?}") };
        self.leases.changed(Some(&changes));
        let asker = Asker { volume, tenant: None, subject: None };
        let reply = ControlReply::Namespace(Box::new(reply));
        let (_, barrier) = self.leases.answer(&self.metadata.view, &asker, reply, NOW).unwrap();
        while self.leases.waits_until(&barrier, NOW).is_some() {
            let Some(Notice::NamesRecalled { version }) = self.leases.news(self.session) else { panic!("no recall") };
            self.cache.recall();
            self.leases.returned(self.session, version);
        }
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        plant(None);
    }
}

#[test]
fn a_file_whose_creation_is_answered_is_found_by_a_mount_that_had_cached_its_absence() {
    let is_found = |mutant| {
        let mut bench = Bench::new(mutant);
        bench.create_elsewhere();
        bench.finds_the_file()
    };
    assert!(is_found(None));
    assert!(!is_found(Some(Mutant::AnswerBeforeRecall)), "the planted bug has no effect");
}

#[test]
fn a_change_that_was_told_in_a_lost_answer_comes_again_with_the_next_lease() {
    let is_found = |mutant| {
        let mut bench = Bench::new(mutant);
        bench.create_elsewhere();
        let _lost = bench.answer(&STAT_ROOT);
        bench.ask(&STAT_ROOT).unwrap();
        bench.finds_the_file()
    };
    assert!(is_found(None));
    assert!(!is_found(Some(Mutant::TellChangesOnce)), "the planted bug has no effect");
}

#[derive(Clone, Copy)]
enum Elsewhere {
    Read,
    Write,
    Close,
    /// The leader loses track of what has changed.
    Unfollowed,
}

/// Whether the mount could use a block table after `later` that it has fetched after `earlier` (design 15.1).
fn keeps_its_table(mutant: Option<Mutant>, earlier: &[Elsewhere], later: &[Elsewhere]) -> bool {
    let mut bench = Bench::new(mutant);
    bench.create_elsewhere();
    let Ok(NamespaceReply::Record(record)) = bench.ask(&Query::Lookup { parent: InodeNumber::ROOT, name: NAME.into() })
    else {
        panic!("no file")
    };
    let (inode, other) = (record.attributes.inode, bench.metadata.open_session());
    let mut unshared_after = |steps: &[Elsewhere]| -> Option<NamesVersion> {
        bench.mutate(bench.session, Mutation::Open { inode, write: true, truncate: false });
        for step in steps {
            match step {
                Elsewhere::Read => bench.mutate(other, Mutation::Open { inode, write: false, truncate: false }),
                Elsewhere::Write => bench.mutate(other, Mutation::Open { inode, write: true, truncate: false }),
                Elsewhere::Close => bench.mutate(other, Mutation::Close { inode }),
                Elsewhere::Unfollowed => bench.leases.changed(None),
            }
        }
        bench.cache.recall();
        bench.ask(&Query::Attributes { inode }).unwrap();
        Some(bench.cache.unshared(inode, Life { object: record.object, generation: record.generation }, NOW)?.since)
    };
    unshared_after(earlier).is_some_and(|since| unshared_after(later) == Some(since))
}

#[test]
fn only_another_sessions_open_for_writing_ends_a_mounts_block_tables() {
    use Elsewhere::{Close, Read, Unfollowed, Write};
    assert!(keeps_its_table(None, &[Write, Close, Read], &[Close, Read]));
    let scripts: [(Mutant, &[Elsewhere], &[Elsewhere]); 3] = [
        (Mutant::OverlookOpenWriter, &[Write], &[]),
        (Mutant::OverlookPassingWriter, &[], &[Write, Close]),
        (Mutant::UnsharedWhileUnfollowed, &[], &[Unfollowed, Write, Close]),
    ];
    for (bug, earlier, later) in scripts {
        assert_eq!([None, Some(bug)].map(|bug| keeps_its_table(bug, earlier, later)), [false, true], "{bug:?}");
    }
}
