//! Warns while a certificate that this node presents is about to expire, or has expired.

use std::time::Duration;

use basalt_encoding::date::precise;
use basalt_engine::seam::Clock;
use basalt_sets::warnings::Warning;
use basalt_store::Store;
use basalt_transport::tls::Acceptor;

const INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn watch(store: Store, acceptor: Acceptor) {
    let (warnings, mut raised) = (store.sets().warnings(), Vec::<String>::new());
    loop {
        let now = Duration::from_millis(store.runtime().wall().0);
        let before = std::mem::take(&mut raised);
        for validity in acceptor.validities().iter().filter(|it| it.ends_soon(now)) {
            let (file, end) = (validity.file.display(), precise(validity.ends.as_millis() as u64));
            let text = format!(
                "A TLS certificate of this node is valid only until {end}. Replace it; the log names the file."
            );
            let subject = format!("{file} {end}");
            if warnings.raise(Warning::Certificate, &subject, text) {
                tracing::warn!(%file, %end, "a TLS certificate expires soon, or has expired");
            }
            raised.push(subject);
        }
        for renewed in before.iter().filter(|subject| !raised.contains(subject)) {
            warnings.clear(Warning::Certificate, renewed);
        }
        store.runtime().sleep(INTERVAL).await;
    }
}
