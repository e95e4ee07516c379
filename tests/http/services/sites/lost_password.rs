//! Tests sites whose root password is lost or mistyped.

use basalt_sets::wrapping::WrappingKeys;

use super::*;

const BEN: Signer = ("ben", "secret-of-ben");
const CEM: Signer = ("cem", "secret-of-cem");
/// The key that the fixture's root password stands for.
const RIGHT: u8 = 7;

impl Sites {
    fn restart(&mut self, site: usize, password: u8) {
        let world = self.worlds[site].beside_with(|settings| {
            settings.credentials = Credentials::new(ROOTS[site].0, ROOTS[site].1);
            settings.wrapping = WrappingKeys::new([password; 32], Vec::new());
        });
        self.worlds[site] = self.connect(site, world.at_newest_level());
        self.settle();
    }

    fn locked(&self, site: usize) -> Vec<String> {
        let identities = self.worlds[site].server().identities().clone();
        let (world, list) = (&self.worlds[site], async move { identities.locked_secrets().await });
        let locked = world.simulation.block_on(&world.runtime, list).unwrap();
        locked.secrets.into_iter().map(|it| format!("{} {}", it.kind, it.name)).collect()
    }
}

fn filled(count: usize) -> Sites {
    let sites = Sites::joined(count);
    [ANN, BEN].into_iter().for_each(|user| sites.put_writer(0, user));
    sites.put_key(0, ANN.0, KEY);
    for method in ["PUT", "DELETE", "PUT"] {
        assert!(sites.s3(0, method, "/bucket", b"").status < 300);
        sites.settle();
    }
    assert_eq!(sites.s3(0, "PUT", "/bucket/old", b"old").status, 200);
    sites.settle();
    sites
}

fn expect_replication(sites: &Sites) {
    let all = 0..sites.worlds.len();
    for site in all.clone() {
        assert_eq!(sites.s3(site, "PUT", &format!("/bucket/{site}"), b"new").status, 200);
    }
    sites.put_writer(0, CEM);
    sites.settle();
    assert!(!sites.let_in(CEM).contains(&false));
    for site in all.clone() {
        let versions = sites.s3(site, "GET", "/bucket?versions", b"");
        assert_eq!(versions.elements("Key").len(), all.len() + 1, "{}", versions.text());
    }
}

#[test]
#[ignore = "slow"]
fn a_site_is_rebuilt_from_its_peers_and_undoes_none_of_their_changes() {
    let mut sites = filled(3);
    sites.restart(0, 8);
    sites.call(1, "DELETE", "remove-user?accessKey=ben").is_done();
    sites.settle();
    assert_eq!(sites.let_in(ANN), [false, true, true]);
    assert_eq!(sites.names(0).len(), 3);

    sites.add(0, &[0, 1, 2]).is_done();
    sites.settle();
    assert_eq!([ANN, KEY, BEN].map(|who| sites.let_in(who)), [[true; 3], [true; 3], [false; 3]]);
    assert_eq!(sites.locked(0), [""; 0]);
    expect_replication(&sites);
}

#[test]
#[ignore = "slow"]
fn sites_that_lose_their_passwords_together_need_each_secret_once() {
    let mut sites = filled(2);
    (0..2).for_each(|site| sites.restart(site, 8));
    sites.add(0, &[0, 1]).is_done();
    sites.settle();
    sites.put_user(1, ANN);
    sites.settle();
    assert_eq!(
        [ANN, BEN, ("ben", "")].map(|who| sites.let_in(who)),
        [[true; 2], [false; 2], [false; 2]]
    );
    for site in 0..2 {
        assert_eq!(sites.locked(site), ["user ben", "service-account key-of-ann"]);
    }
    expect_replication(&sites);
}

#[test]
#[ignore = "slow"]
fn a_mistyped_password_changes_nothing_on_any_site() {
    let mut sites = filled(2);
    sites.restart(0, 8);
    assert_eq!(sites.let_in(ANN), [false, true]);
    sites.restart(0, RIGHT);
    assert_eq!([ANN, KEY, BEN].map(|who| sites.let_in(who)), [[true; 2]; 3]);
    expect_replication(&sites);
}
