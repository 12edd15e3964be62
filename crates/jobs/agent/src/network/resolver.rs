//! The agent's side of the [relay](revoada_holder::resolver_relay) to the machine's resolvers.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use revoada_holder::resolver_file::{self, RESOLV_CONF};
use revoada_holder::resolver_relay::{FOLDER, KEEP, MOUNTED_FOLDER, SOCKET_FILE};
use revoada_net::backoff::Backoff;
use revoada_system::task;

use crate::containers::arguments::EngineFlags;
use crate::containers::{invalid, mounts, recoverable, unwritable};
use crate::driver::TaskSetupError;
use crate::supervisor::link::HelperLink;
use crate::task::AllocationContext;

/// The first and the longest pause before the relay is started again.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// Time for which the start of a holder waits for the relay.
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// Held while the relay is looked for and started, so that only one is.
static STARTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Returns the file that exists if an allocation's holder uses the relay.
fn mark_of(of: &AllocationContext) -> PathBuf {
    of.runtime.join("uses-resolver-relay")
}

/// Gives a new holder the relay, if it has no `dns` of its own and cannot reach the machine's resolvers. It blocks.
pub(super) fn add_if_needed(of: &AllocationContext, flags: &mut EngineFlags) -> Result<(), TaskSetupError> {
    let of_machine = std::fs::read_to_string(RESOLV_CONF).unwrap_or_default();
    if flags.values("dns").next().is_some() || resolver_file::suits_containers(&of_machine) {
        drop(std::fs::remove_file(mark_of(of)));
        return Ok(());
    }
    let folder = of.settings.folder.join(FOLDER);
    let marked = std::fs::create_dir_all(&folder).and_then(|()| std::fs::write(mark_of(of), ""));
    marked.map_err(unwritable)?;
    mounts::add_own(&folder, MOUNTED_FOLDER, true, flags).map_err(invalid)
}

async fn is_used(of: &AllocationContext) -> bool {
    let mark = mark_of(of);
    task::blocking(move || mark.exists()).await
}

/// Connects to the relay, and starts it if none runs. It runs for as long as the link is open.
async fn connect(of: &AllocationContext) -> io::Result<HelperLink> {
    let folder = of.settings.folder.join(FOLDER);
    let (socket, starting) = (folder.join(SOCKET_FILE), STARTING.lock().await);
    let mut link = match HelperLink::connect(&socket).await? {
        Some(link) => link,
        None => HelperLink::start(&of.settings.program, "resolver", &folder, socket).await?,
    };
    drop(starting);
    link.send(&[KEEP]).await;
    link.receive().await.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(link)
}

/// Returns a link to the relay if the holder that is about to start uses it.
pub(super) async fn provide(of: &AllocationContext) -> Result<Option<HelperLink>, TaskSetupError> {
    if !is_used(of).await {
        return Ok(None);
    }
    // The first attempt may meet a relay that is exiting.
    let twice = async {
        match connect(of).await {
            Ok(link) => Ok(link),
            Err(_) => connect(of).await,
        }
    };
    let link = tokio::time::timeout(START_TIME_MAX, twice).await;
    let link = link.unwrap_or_else(|elapsed| Err(elapsed.into()));
    link.map(Some)
        .map_err(|error| recoverable(format!("Failed to start the relay to the machine's resolvers: {error}")))
}

/// Starts the relay again whenever it ends, if the allocation's holder uses it.
pub(super) async fn keep(of: &AllocationContext) -> ! {
    if !is_used(of).await {
        std::future::pending::<!>().await
    }
    let (mut pauses, mut has_warned) = (RETRY, false);
    loop {
        match connect(of).await {
            Ok(mut link) => {
                while link.receive().await.is_some() {}
                (pauses, has_warned) = (RETRY, false);
            }
            Err(_) if has_warned => {}
            Err(error) => {
                tracing::warn!(%error, "cannot start the relay to the machine's resolvers");
                has_warned = true;
            }
        }
        pauses.wait().await;
    }
}
