//! Each planted bug is noticed by a scenario that passes without it.

use super::{
    Outcome, attacks, balance, caps, earlier, failure_domains, features, files, guests, holders, identities, layers,
    leading, locks, openers, pins, policies, quotas, recovery, served, sickness, small, snapshot_steps, snapshots,
    spares, survivor, trash, unfinished,
};
use weft_meta::mutants::{Mutant, plant};

fn scenario(mutant: Mutant) -> fn() -> Outcome {
    match mutant {
        Mutant::AwaitHungDisk | Mutant::SickPrimaryStays | Mutant::ResyncIntoQuarantine => {
            sickness::a_hung_disk_leaves_the_write_path
        }
        Mutant::ReaderStaysReader | Mutant::WriterBecomesReader => {
            openers::an_opener_counts_as_a_writer_unless_it_is_known_only_to_read
        }
        Mutant::DeletePinnedFile
        | Mutant::ShrinkBesideGuest
        | Mutant::RollBackUnpins
        | Mutant::DeleteTpmState
        | Mutant::EmptyPinnedFile => pins::a_protected_vm_keeps_its_files,
        Mutant::SnapshotEvictsGuests | Mutant::WaitForDeadHost => {
            guests::a_snapshot_waits_half_an_hour_for_a_host_with_guests
        }
        Mutant::StatEvictsGuests | Mutant::LockTestEvictsGuests | Mutant::AskFirstHolderOnly => {
            guests::only_a_writer_asks_after_the_hosts_of_an_image
        }
        Mutant::DeletedFileEvictsGuests => guests::a_deleted_file_costs_a_host_its_guests_only_when_the_volume_is_full,
        Mutant::OpenEvictsGuests => guests::only_the_use_of_an_open_image_asks_after_its_host,
        Mutant::ShrinkGuestImage | Mutant::DeleteGuestImage => guests::no_other_mount_takes_a_guests_image_away,
        Mutant::StopMigratingGuest => guests::the_source_of_a_migration_may_truncate_its_image,
        Mutant::DeleteProtectedVolume => snapshots::a_protected_snapshot_keeps_its_volume,
        Mutant::MoveWithoutSpace => balance::no_move_begins_without_space_for_its_replica,
        Mutant::BalanceShrinksVolume | Mutant::UseTinyDisk => balance::a_further_disk_never_makes_a_volume_smaller,
        Mutant::OpenFileInTrash => trash::a_file_in_the_trash_cannot_be_opened_by_its_number,
        Mutant::OverwritePinnedDisk => pins::only_its_host_writes_to_a_running_guests_image,
        Mutant::TrustDamagedRecord | Mutant::DecodeHoldersAtOnce => pins::a_guest_stays_guarded_while_the_level_rises,
        Mutant::ForgetLaterLock => pins::an_image_leads_to_what_only_its_own_qemu_has_locked_later,
        Mutant::ForgetReleasedLock => pins::a_released_lock_is_told_from_one_that_ended_with_its_session,
        Mutant::DetachLockedImage => pins::an_overlay_can_be_deleted_as_soon_as_its_guest_lets_go,
        Mutant::DropFileInTrash | Mutant::PurgeBeforeItsTime => {
            trash::a_deleted_file_stays_for_its_time_and_leaves_nothing
        }
        Mutant::EmptyPastTrash | Mutant::UndeleteUnderWriter => trash::overwritten_contents_can_be_undeleted,
        Mutant::PurgeWithoutPause | Mutant::FailBeforeFreed => {
            trash::a_full_disk_takes_the_oldest_file_and_writers_wait
        }
        Mutant::FullTrashRefuses => trash::a_full_trash_gives_up_its_oldest_small_file_for_the_newest,
        Mutant::LeaveSettingsBehind => super::upkeep::settings_move_with_the_feature_level_and_outgrow_the_root,
        Mutant::ForgetRevokedLately => super::upkeep::a_new_authority_forgets_only_who_cannot_have_its_certificate,
        Mutant::FlattenBesideStale | Mutant::FlattenUnderReader | Mutant::FlattenOntoOpenCopy => {
            super::flatten::a_flattening_waits_for_readers_replicas_and_its_copy
        }
        Mutant::FlattenAfterLoss => super::flatten::a_flattening_ends_with_a_loss_or_with_the_contents_of_its_file,
        Mutant::FlattenForgetsCut => super::flatten::a_template_is_patched_cloned_and_flattened_without_end,
        Mutant::RollBackOverLeftOut => super::flatten::a_file_at_the_limit_is_left_out_and_can_be_flattened,
        Mutant::TrustWallClock => trash::a_wrong_clock_neither_stops_nor_hastens_the_expiry,
        Mutant::PurgeRecentFile => trash::a_full_disk_takes_the_oldest_file_and_writers_wait,
        Mutant::PurgeWithoutWord => trash::a_directory_remembers_what_has_left_the_trash,
        Mutant::TrashKeepsLayers => trash::deleted_clones_do_not_use_up_the_layers_of_their_source,
        Mutant::DeleteServiceRecord => served::only_its_command_deletes_a_record,
        Mutant::ReplaceServedFile | Mutant::ShrinkServedFile | Mutant::EmptyServedTree => served::a_lun_keeps_its_file,
        Mutant::DeleteWrittenExport => served::an_image_stays_while_an_nfs_client_writes_it,
        Mutant::WriteLunOfOtherService => served::no_other_service_writes_to_a_lun,
        Mutant::DrainAwaitsSickDisk => sickness::a_hung_disk_that_is_drained_is_rebuilt_at_once,
        Mutant::BlameAllStalledDisks | Mutant::BlameAllSlowDisks => sickness::an_overloaded_cluster_evicts_nothing,
        Mutant::BlameAllLinks => sickness::with_two_nodes_neither_is_blamed_for_their_link,
        Mutant::ExcludeLastRedundancy => sickness::the_second_of_two_replicas_stays_while_it_works_at_all,
        Mutant::CountSilentReplica => sickness::a_slow_replica_stays_while_another_node_may_be_dead,
        Mutant::NoProbation => sickness::a_node_that_flapped_is_in_sync_while_it_works,
        Mutant::BlameUnderOverload => sickness::what_an_overload_does_to_one_node_is_not_held_against_it,
        Mutant::BlameAllLapses => sickness::leases_that_expire_everywhere_blame_no_node,
        Mutant::CountCleanStops => sickness::a_clean_restart_is_no_outage,
        Mutant::QuarantineWhileOff => sickness::the_administrator_turns_quarantine_off,
        Mutant::BlameBusyDisk => sickness::a_disk_with_more_load_may_be_slower,
        Mutant::CompareAcrossClasses => sickness::hard_disks_are_compared_with_hard_disks,
        Mutant::BlameOneOutage | Mutant::ForgetOutages => sickness::the_third_outage_of_a_link_is_flapping,
        Mutant::ForgetLapses => sickness::the_third_lapse_of_a_lease_is_flapping,
        Mutant::ExcludeBelowMinimum => sickness::a_group_keeps_its_minimum,
        Mutant::MaintenanceStaysInSet => sickness::maintenance_leaves_the_write_path,
        Mutant::ReleaseWithoutProbe | Mutant::SameWaitAfterRelapse => {
            sickness::a_release_needs_evidence_and_more_after_a_relapse
        }
        Mutant::SkipCompareAndSet => attacks::stale_set_request,
        Mutant::RemoveLastLevel => attacks::last_lossless,
        Mutant::CountLossyTowardsMinimum => attacks::lossy_members_do_not_count,
        Mutant::TrustRestart => attacks::amnesia,
        Mutant::KeepEpochOnRestart => attacks::epoch_reuse,
        Mutant::ForgetBehind => attacks::returning_behind,
        Mutant::MoveAtOnce => attacks::early_serve,
        Mutant::FenceWithoutAcknowledgement | Mutant::SizeLostOnFence => attacks::size_before_fence,
        Mutant::AnswerWithoutRound => attacks::heartbeat_before_round,
        Mutant::HastyLeader => attacks::new_leader_haste,
        Mutant::JudgeWithoutMajority => leading::a_majority_that_comes_back,
        Mutant::AnswerLaggard => attacks::live_not_applying,
        Mutant::BlameSlowSyncs | Mutant::BlameOverload => {
            super::patience::a_slow_cluster_gets_more_time_but_not_for_ever
        }
        Mutant::CommitEachRetry | Mutant::StoredReplyToFenced => {
            super::patience::a_retry_of_a_live_session_needs_no_commit
        }
        Mutant::BlameOwnStall => super::patience::a_stall_of_the_leader_is_no_silence_of_others,
        Mutant::StallEndsWaits => super::patience::a_stall_of_the_leader_starts_no_rebuild,
        Mutant::DeletedFileEndsGrace => super::patience::a_deleted_file_does_not_shorten_a_grace_time,
        Mutant::StrikeLapsed => attacks::lapsed_not_struck,
        Mutant::StrikeSpared => attacks::spared_not_struck,
        Mutant::NoDedupe => attacks::retry_after_leader_change,
        Mutant::SizeOfOldGeneration => attacks::size_of_old_generation,
        Mutant::GrantHeldCap | Mutant::ReleaseForgetsSize => caps::one_holder_at_a_time,
        Mutant::RestMovesTimes => caps::room_goes_back_and_times_stay,
        Mutant::ServeLastInLine => caps::first_come_first_served,
        Mutant::NoRecallDeadline => caps::a_holder_that_keeps_its_cap_is_struck,
        Mutant::BlameForStoppedGroup => caps::a_holder_whose_writes_wait_for_a_group_is_not_evicted,
        Mutant::BlameWhoIsHeldUp => caps::who_is_held_up_is_not_blamed,
        Mutant::SwapDuringCut => files::nothing_takes_the_place_of_a_cut,
        Mutant::TruncateUnacknowledged | Mutant::CutBeforeAcknowledged => {
            caps::truncation_is_heard_of_before_it_is_carried_out
        }
        Mutant::CollectPastRoom => caps::no_size_past_the_room,
        Mutant::DropOpenFile => files::unlinked_while_open,
        Mutant::NoGrace => files::opened_after_its_last_name_went,
        Mutant::GraceForEver => files::gone_after_its_grace,
        Mutant::AllowCycles => files::no_directory_below_itself,
        Mutant::ReuseCookies => files::cookies_are_never_reused,
        Mutant::AcceptEmptyStore => attacks::empty_raft_store,
        Mutant::ReadmitFailedDisk => attacks::fsync_then_fine,
        Mutant::IgnoreOverlap => locks::exclusion,
        Mutant::OwnerWithoutSession => locks::owners_of_two_sessions,
        Mutant::TestOnlyOwnLocks => locks::test_sees_other_hosts,
        Mutant::GrantInOnePass => locks::a_wait_that_weakens_a_lock_lets_earlier_readers_in,
        Mutant::ForgetWaiters => locks::waiter_gets_what_is_freed,
        Mutant::OvertakeWaiters => locks::first_come_first_served,
        Mutant::NoDeadlockSearch => locks::deadlock,
        Mutant::CloseKeepsLocks => locks::close_frees,
        Mutant::AnyOwner => attacks::a_session_of_somebody_else,
        Mutant::RegisterTwice => attacks::a_registration_asked_again,
        Mutant::PromoteBesideDead => attacks::min_dead_end,
        Mutant::BelieveAccuser => attacks::accuser_isolated,
        Mutant::TrustAnyMark => attacks::false_clean_stop,
        Mutant::ElectSyncing => attacks::syncing_wins,
        Mutant::AnyIncarnationDies => attacks::a_late_word_of_an_earlier_incarnation,
        Mutant::ForgetWhatWasMissed => attacks::a_forced_replica_hears_what_it_missed,
        Mutant::ForceIncomplete => attacks::a_copy_that_broke_off_is_not_forced,
        Mutant::RemoveOnlyCopy | Mutant::ForceWithoutLoss | Mutant::ForceOverLive => attacks::the_last_copy,
        Mutant::AcceptLossAtOnce => attacks::the_wait_for_the_lossless,
        Mutant::LevelNeverYields => attacks::who_may_be_handed_the_lead,
        Mutant::YieldAtOnce => attacks::who_serves_gives_way_when_it_knows,
        Mutant::BelieveSilentHolder | Mutant::TestForgetsStruck => holders::a_test_outlasts_a_dead_holder,
        Mutant::WelcomeBack => identities::revoked_for_good,
        Mutant::GoodForEver => identities::forgotten_after_a_year,
        Mutant::LeaveForEver => balance::a_move_ends_when_the_volume_gets_more_replicas,
        Mutant::AwaitGoneReplacement => balance::a_move_ends_when_its_target_is_gone_and_no_disk_can_replace_it,
        Mutant::ShrinkBlindly => balance::fewer_replicas_never_cost_the_last_good_one,
        Mutant::LeaveTooEarly => balance::who_leaves_stays_until_another_has_its_replica,
        Mutant::LeaveWhileLeading => balance::who_leads_hands_over_before_it_leaves,
        Mutant::CountOnAfterLoss | Mutant::KeepRightsAfterLoss => survivor::nothing_is_given_twice,
        Mutant::GiveUpInVain => survivor::a_majority_is_not_given_up,
        Mutant::RemoveNeededDisk => balance::a_disk_that_is_needed_stays,
        Mutant::TwoOnOneNode => balance::no_two_replicas_share_a_node,
        Mutant::EndBeforeTheNext => identities::ends_after_its_successor_was_seen,
        Mutant::EndKeyInUse => identities::a_replaced_key_lasts_while_a_copy_of_it_is_used,
        Mutant::NewEffectsAtOnce => earlier::logs_of_protocol_4_have_the_effects_that_they_had,
        Mutant::RaiseBesideEarlierMount => features::a_mount_is_waited_for_while_it_is_heard,
        Mutant::CountDisksOfOneBox => balance::two_replicas_in_one_box_count_as_one,
        Mutant::KeepTwins => balance::two_replicas_in_one_box_part,
        Mutant::DeadTwinsStay => balance::a_box_that_lost_both_disks_of_a_move_takes_a_replica_again,
        Mutant::RaiseOnOldWord => features::boxes_are_exchanged_one_by_one,
        Mutant::SealUnpaused | Mutant::OpenWhileHeld | Mutant::HoldStopsOwing => {
            snapshots::files_are_sealed_when_everybody_stands_still
        }
        Mutant::ResumeBeforeSeal | Mutant::ChangeBeforeCopy => {
            snapshot_steps::a_snapshot_that_is_copied_in_steps_shows_the_moment_of_its_seal
        }
        Mutant::CopyAfterLoss => snapshot_steps::an_unfinished_snapshot_is_given_up_after_a_loss,
        Mutant::HoldForEver => snapshots::a_new_leader_ends_the_hold_that_it_finds,
        Mutant::WriteAfterSeal => snapshots::nothing_changes_a_snapshot,
        Mutant::SmallForEver | Mutant::SmallForAnybody => {
            small::a_file_is_small_until_something_may_lie_behind_its_first_chunk
        }
        Mutant::LayersForAnybody => snapshots::an_earlier_mount_is_kept_from_layers,
        Mutant::CutKeepsReach | Mutant::FoldPastReach => layers::what_a_cut_has_hidden_stays_hidden,
        Mutant::FoldUnderClone | Mutant::ForgetUpper | Mutant::KeepUnwrittenClone => {
            layers::a_layer_stays_for_its_clones_and_goes_with_the_last
        }
        Mutant::LiftStaleLayer => layers::a_dead_node_leaves_a_bounded_number_of_layers,
        Mutant::LiftAfterFold | Mutant::FoldAfterLift => layers::a_forced_replica_does_not_reverse_a_fold_or_a_lift,
        Mutant::ForgetDropsReach => layers::a_lifted_layer_passes_its_cut_on,
        Mutant::LeakLiftBesideDeletion => layers::a_lift_that_ends_during_the_deletion_has_it_repeated,
        Mutant::LeakAbandonedLift => layers::a_layer_that_is_deleted_under_a_lift_is_deleted_again,
        Mutant::FoldBesideFold => layers::neighbouring_folds_take_turns,
        Mutant::PurgeForgetsLayers => snapshots::a_deleted_volume_leaves_no_record_of_its_snapshots,
        Mutant::ForgetBeforeLevel | Mutant::ForcedForgetsLayers | Mutant::TrustAfterForce => {
            layers::a_folded_layer_stays_while_a_replica_is_stale
        }
        Mutant::PruneBelowUnwritten => layers::a_template_gets_no_deeper_by_its_clones,
        Mutant::IgnoreFlattening => unfinished::metadata_from_during_a_flattening_give_the_image_and_its_snapshots,
        Mutant::CopyWithoutHoles => unfinished::zeros_stay_zeros_when_metadata_from_before_a_flattening_are_accepted,
        Mutant::TrustCopyWithoutHoles => {
            unfinished::a_copy_without_holes_blocks_its_image_and_a_salvage_has_the_right_one
        }
        Mutant::CopyIsNewLayer => unfinished::a_first_new_layer_that_may_be_a_copy_without_holes_is_no_proof,
        Mutant::LeaveTransfersBehind => unfinished::unfinished_transfers_and_imports_move_to_lost_and_found,
        Mutant::PurgeAfterRecovery => unfinished::a_file_in_the_trash_gets_its_whole_time_again,
        Mutant::UseBeforeCheck => recovery::a_volume_is_left_alone_until_it_is_checked,
        Mutant::PlaceByOldMap => recovery::a_group_that_has_moved_is_found_where_it_is,
        Mutant::IgnoreSavedMap => recovery::volumes_nodes_and_revocations_outlive_a_restore,
        Mutant::SameLeapTwice => recovery::a_second_restore_of_one_backup_gives_no_number_again,
        Mutant::KeepSavedSize => recovery::a_file_that_has_grown_gets_its_size_back,
        Mutant::DeletedReadsZeros | Mutant::OpenBlockedFile => {
            recovery::a_file_whose_data_are_gone_fails_until_it_is_replaced
        }
        Mutant::IgnoreNewLayers | Mutant::TrustAnyLayer => recovery::a_layer_is_given_to_a_file_only_with_proof,
        Mutant::TidyWithoutMark | Mutant::IgnoreTidyMark => recovery::a_snapshot_that_was_deleted_since_is_not_served,
        Mutant::SizeOfOwnLayer => recovery::writes_that_were_folded_down_count_for_the_size,
        Mutant::TrustFirstSurvey => recovery::a_live_check_raises_no_false_alarm,
        Mutant::IgnoreClass | Mutant::PlaceOnPlainDisk => policies::a_repair_waits_for_a_disk_that_the_policy_admits,
        Mutant::LeaveFlashForHardDisk | Mutant::BalanceToUndescribed => policies::a_volume_stays_on_ssds,
        Mutant::LeadFromHardDisk => policies::the_ssd_leads_a_mixed_group,
        Mutant::TrustStalePlan => policies::a_move_under_an_earlier_policy_is_refused,
        Mutant::GrantUncharged => quotas::two_hosts_cannot_both_have_the_last_bytes,
        Mutant::RefuseOverQuota | Mutant::KeepChargeOfDeleted => quotas::a_full_quota_stops_only_growth,
        Mutant::CountAheadOfCursor => quotas::files_that_change_during_the_count_are_counted_once,
        Mutant::OverlookVotersOfDomain | Mutant::OverlookReplicasOfDomain => {
            failure_domains::replicas_follow_a_change_of_failure_domain
        }
        Mutant::SpareWithoutSpace | Mutant::NoShortSpareBelowMinimum => {
            spares::a_spare_needs_free_space_unless_its_group_is_below_the_minimum
        }
        Mutant::LeaveRebuildStopped | Mutant::RedirectAllAtOnce => {
            spares::a_stopped_rebuild_moves_to_a_disk_with_free_space
        }
        Mutant::CountHeadroomAsSpare | Mutant::BlameSpaceWithoutSpare => spares::only_free_space_makes_a_shortfall,
        Mutant::StrikeWanted => holders::a_live_holder_keeps_its_lock_and_is_found_at_once,
        Mutant::RefuseEarlierStart => || outcome_of(attacks::a_late_registration_of_an_earlier_start_locks_nobody_out),
        Mutant::FenceAwaitsNewcomers => {
            || outcome_of(leading::a_fence_does_not_wait_for_who_registered_after_the_strike)
        }
        Mutant::GrowWithoutNotice => {
            || outcome_of(files::who_makes_a_file_longer_waits_for_who_has_not_heard_that_it_was_cut)
        }
        Mutant::SlowRoundRenewsSessions => || outcome_of(leading::slow_rounds_do_not_keep_what_the_dead_hold),
        Mutant::KeepSurplusReplica => {
            || outcome_of(balance::a_member_that_is_away_and_one_too_many_is_a_member_no_more)
        }
    }
}

/// Runs a test that asserts.
fn outcome_of(test: fn()) -> Outcome {
    std::panic::catch_unwind(test).map_err(|_| "an assertion failed".to_owned())
}

#[test]
fn the_lease_simulation_notices_each_planted_bug_of_time() {
    for mutant in [Mutant::AnswerWithoutRound, Mutant::HastyLeader] {
        plant(Some(mutant));
        let outcome = (0..20).try_for_each(super::leases::run);
        plant(None);
        assert!(outcome.is_err(), "{mutant:?} goes unnoticed");
    }
}

#[test]
fn every_planted_bug_is_noticed() {
    for mutant in Mutant::ALL {
        plant(None);
        assert_eq!(scenario(mutant)(), Ok(()), "{mutant:?}: the scenario fails without it");
        plant(Some(mutant));
        let outcome = scenario(mutant)();
        plant(None);
        assert!(outcome.is_err(), "{mutant:?} goes unnoticed");
    }
}
