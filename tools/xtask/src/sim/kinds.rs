//! The kinds of simulation: the test that runs each, and its share of a timed run.

pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) weight: u32,
    /// The package and its test target.
    pub(super) program: (&'static str, &'static str),
    pub(super) test: &'static str,
}

const fn store(name: &'static str, weight: u32, test: &'static str) -> Kind {
    Kind { name, weight, program: ("basalt-tests", "simulation"), test }
}

const fn sites(name: &'static str, weight: u32, test: &'static str) -> Kind {
    Kind { name, weight, program: ("basalt-http-tests", "services"), test }
}

const fn drive(name: &'static str, weight: u32, test: &'static str) -> Kind {
    Kind { name, weight, program: ("basalt-engine", "drive"), test }
}

const fn rescue(name: &'static str, test: &'static str) -> Kind {
    Kind { name, weight: 1, program: ("basalt-rescue", "damage"), test }
}

pub(super) const KINDS: &[Kind] = &[
    store("node", 6, "every_seed_holds_the_invariants"),
    store("clusters", 12, "every_seed_of_a_cluster_holds_the_invariants"),
    store("besieged", 6, "a_cluster_under_constant_node_faults_holds_the_invariants"),
    store("node-faults", 12, "no_client_notices_the_failure_of_another_node"),
    store("checked-restarts", 6, "no_client_notices_restarts_that_health_checks_allow"),
    store("contention", 4, "no_writer_of_a_contended_key_fails"),
    store("contended-faults", 4, "a_silent_node_delays_a_contended_key_only_briefly"),
    store("lost-drives", 4, "no_acknowledged_object_needs_its_parity_drives"),
    store("growing", 6, "a_growing_deployment_holds_the_invariants"),
    store("decommission", 4, "a_decommissioned_pool_is_not_needed"),
    store("reshape", 4, "a_reshape_holds_the_invariants"),
    store("full-moves", 1, "a_move_from_full_drives_ends"),
    store("rolling-reshape", 2, "a_pool_is_reshaped_by_a_rolling_restart"),
    store("widening", 2, "objects_return_to_full_width"),
    store("rolling-pools", 2, "pools_change_by_rolling_restarts_without_a_failed_request"),
    store("rolling-pools-besieged", 2, "pools_change_by_rolling_restarts_under_faults"),
    store("rolling-pools-idle", 1, "an_idle_node_accepts_peers_that_drop_a_pool"),
    store("missed-decommission", 1, "a_node_that_missed_a_decommission_serves"),
    store("overflow", 4, "data_overflows_to_other_pools_and_returns"),
    store("takeover", 4, "a_takeover_from_minio_keeps_every_version"),
    store("churning", 2, "purged_keys_never_reappear"),
    store("evicting", 2, "an_evicted_drive_restores_no_purged_keys"),
    store("late", 1, "drives_that_are_mounted_late_keep_everything"),
    store("misreading", 1, "transient_read_corruption_loses_no_data"),
    store("slow-requests", 2, "long_uploads_and_long_faults_hold_the_invariants"),
    store("slow-clients", 3, "slow_clients_hold_the_invariants"),
    store("read-copies", 3, "read_copies_return_only_current_data"),
    store("shared-reads", 3, "shared_reads_return_only_current_data"),
    store("compression", 4, "compressed_objects_hold_the_invariants"),
    store("nearly-full", 3, "nearly_full_drives_accept_every_overwrite"),
    store("healing", 1, "a_node_is_healed_under_load"),
    store("restored", 1, "restored_drives_serve_no_old_data"),
    store("long-outage", 1, "space_is_freed_during_a_long_outage"),
    store("5-nodes", 1, "five_nodes_hold_the_invariants"),
    store("pools", 1, "pools_are_added_completely_and_only_once_despite_crashes"),
    store("lost-versions", 1, "destroyed_unacknowledged_data_is_declared_lost"),
    store("deleted-buckets", 1, "a_deleted_bucket_stays_empty"),
    store("abandoned-uploads", 1, "abandoned_uploads_expire"),
    store("revocation", 1, "acknowledged_grants_and_revocations_are_in_force_on_every_node"),
    store("set-outages", 2, "an_erasure_set_outage_does_not_affect_the_keys_of_other_sets"),
    store("services", 3, "lifecycle_and_replication_continue_without_one_node"),
    store("clocks", 3, "one_wrong_clock_expires_nothing_early"),
    store("copy", 1, "a_copy_changes_nothing_outside_until_it_is_activated"),
    store("events", 1, "events_are_delivered_without_one_node"),
    store("event-tables", 1, "a_table_of_objects_never_regains_a_deleted_row"),
    store("catalog", 3, "catalog_commits_are_linearizable"),
    store("table-maintenance", 2, "table_maintenance_deletes_only_garbage"),
    store("catalog-moves", 1, "the_catalog_survives_pool_changes"),
    store("tiers", 1, "transitions_and_restores_continue_without_one_node"),
    store("tier-moves", 1, "tier_references_follow_their_versions_between_pools"),
    store("key-services", 1, "keys_move_between_services_and_rotate_under_load"),
    store("lost-keys", 1, "a_lost_encryption_key_affects_only_the_data_that_it_protected"),
    store("site-sync", 1, "sites_synchronise_without_one_node"),
    store("ldap-sync", 1, "ldap_sync_continues_without_one_node"),
    store("initial-buckets", 1, "initial_buckets_are_created_without_one_node"),
    store("pending-revocation", 1, "revocations_are_finished_without_one_node"),
    store("conversion", 1, "conversion_continues_without_its_node"),
    store("backup", 1, "a_backup_under_client_load_is_a_point_in_time_copy"),
    store("backup-moves", 2, "backups_from_every_phase_of_a_move_are_restored"),
    store("scrub", 1, "a_scrub_that_is_cut_off_keeps_its_findings"),
    store("bit-rot", 1, "corruption_is_healed_without_client_reads"),
    sites("deployments", 6, "simulation::deployments_converge"),
    sites("sites", 1, "sites::faults::sites_end_with_what_was_written_and_not_removed"),
    drive("drive", 1, "random::the_drive_matches_the_model"),
    drive("single-drive", 1, "random::a_single_drive_matches_the_model"),
    drive("full-drive", 1, "full::all_keys_of_a_full_drive_are_deleted_in_any_order"),
    drive(
        "overwrites",
        2,
        "capacity::overwrites_at_nine_tenths_of_the_capacity_succeed_across_kills",
    ),
    drive("lent-segments", 1, "read_copies::data_takes_the_space_of_copies_under_load"),
    drive("power-cuts", 1, "crash::power_cuts_lose_nothing_in_a_mixed_workload"),
    drive(
        "single-power-cuts",
        1,
        "crash::power_cuts_lose_nothing_in_a_mixed_workload_on_a_single_drive",
    ),
    rescue("rescue-1", "surviving_objects_are_rescued_from_one_drive"),
    rescue("rescue-4", "surviving_objects_are_rescued_from_four_drives"),
    rescue("rescue-4x4", "surviving_objects_are_rescued_from_four_sets"),
    // One seed takes minutes. As the last kind, it cannot use up the time of others.
    store("32-nodes", 1, "thirty_two_nodes_hold_the_invariants"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_test_of_the_simulation_is_a_kind_or_has_fixed_seeds() {
        let source = include_str!("../../../../tests/simulation.rs");
        let tests = source.split("#[test]\nfn ").skip(1).filter_map(|rest| rest.split('(').next());
        let others = tests.filter(|test| KINDS.iter().all(|kind| kind.test != *test));
        let with_fixed_seeds = [
            "previously_failing_seeds_pass",
            "a_node_that_trusts_its_wrong_clock_is_noticed",
            "mistakes_in_the_catalog_are_noticed",
            "an_access_change_acknowledged_before_it_takes_effect_is_noticed",
            "stale_caches_and_a_special_first_set_are_noticed",
        ];
        assert_eq!(Vec::from_iter(others), with_fixed_seeds);
    }
}
