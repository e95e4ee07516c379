//! A slow link to one site neither fails its calls nor delays the other sites.

use std::rc::Rc;

use basalt_engine::seam::Clock;

use super::{ANN, Sites};

#[test]
fn a_call_lasts_while_it_makes_progress_and_delays_no_other_site() {
    let sites = Sites::joined(3);
    sites.holds.set(Some(|sent| sent.from == 0 && sent.host == "1.test"));
    (0..30).for_each(|_| sites.step());
    let slow = sites.sent.borrow_mut().remove(0);
    let clock = sites.worlds[0].runtime.clone();
    slow.progress.attach(Rc::new(move || Some(clock.wall().0)));

    sites.put_writer(2, ANN);
    sites.settle();
    assert_eq!(sites.let_in(ANN), [true; 3]);
    assert!(!slow.answer.is_canceled());

    slow.progress.attach(Rc::new(|| Some(0)));
    sites.settle();
    assert!(slow.answer.is_canceled());
}
