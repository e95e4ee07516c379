//! Versions with equal times.

use super::Fixture;
use crate::Error;
use crate::testing::{Health, Put, layout};

fn tied(number: u8) -> Put {
    let id = (number > 0).then_some([number; 16]);
    Put { id, time_ns: Some(5), ..Put::new(vec![number]) }
}

fn order(fixture: &Fixture) -> Vec<u8> {
    let versions = fixture.lookup().unwrap().versions;
    versions.iter().map(|version| version.id.unwrap_or_default()[0]).collect()
}

#[test]
fn the_later_write_is_newer() {
    let mut fixture = Fixture::one_set(4);
    fixture.put(Put { time_ns: Some(6), ..tied(1) });
    fixture.put(tied(7));
    fixture.put(Put { id: Some([9; 16]), time_ns: Some(5), ..Put::marker() });
    for number in [0, 8, 2] {
        fixture.put(tied(number));
    }
    assert_eq!(order(&fixture), [1, 2, 8, 0, 9, 7]);
}

#[test]
fn a_drive_that_was_healed_or_offline_does_not_change_the_order() {
    for (older, newer) in [(1, 2), (2, 1)] {
        for is_healed in [false, true] {
            let mut fixture = Fixture::one_set(4);
            fixture.put(tied(older));
            fixture.put_on(1..4, tied(newer));
            if is_healed {
                fixture.put_on(0..1, tied(newer));
                fixture.put_on(0..1, tied(older));
            }
            assert_eq!(order(&fixture), [newer, older]);
            fixture.set_health([3], Health::Offline);
            match fixture.lookup() {
                Err(error) => assert!(is_healed && matches!(error, Error::Unavailable(_))),
                Ok(_) => assert_eq!(order(&fixture), [newer, older]),
            }
        }
    }
}

#[test]
fn an_even_split_puts_a_version_before_a_delete_marker() {
    let mut fixture = Fixture::one_set(4);
    fixture.put(tied(1));
    fixture.put(Put { id: Some([2; 16]), time_ns: Some(5), ..Put::marker() });
    fixture.put_on(2..4, tied(1));
    assert_eq!(order(&fixture), [1, 2]);
}

#[test]
fn the_lowest_pool_wins() {
    for (first, second) in [(1, 2), (2, 1)] {
        let mut fixture = Fixture::new(layout(&[(1, 4), (1, 4)]));
        fixture.put(tied(first));
        fixture.put(Put { pool: 1, ..tied(second) });
        assert_eq!(order(&fixture), [first, second]);

        let mut fixture = Fixture::new(layout(&[(1, 4), (1, 4)]));
        fixture.put(Put { id: None, ..tied(first) });
        fixture.put(Put { id: None, pool: 1, ..tied(second) });
        assert_eq!(fixture.get(), Ok(Some(vec![first].into())));
    }
}

#[test]
fn a_stale_null_version_of_the_same_time_and_size_supplies_no_shard() {
    for stale in 0..4 {
        let mut fixture = Fixture::one_set(4);
        fixture.put(Put { time_ns: Some(5), ..Put::new("older bytes") });
        let positions = Some((0..4).filter(|position| *position != stale).collect());
        fixture.put(Put { time_ns: Some(5), positions, ..Put::new("NEWER BYTES") });
        assert_eq!(fixture.get(), Ok(Some("NEWER BYTES".into())), "{stale}");
    }
}
