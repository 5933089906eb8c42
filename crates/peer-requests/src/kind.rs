//! The table of all requests.

use std::time::Duration;

/// The size limit of most requests. A node of version 0.2 applies it to all of them.
pub const SMALL: usize = 64 << 10;
/// The size limit of requests that grow with the user's data. It fits a record with 80 secrets of the maximum size.
pub const LARGE: usize = 16 << 20;

/// The timeout of a request that a peer serves from memory.
const QUICK: Duration = Duration::from_millis(1_500);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The timeout of a request on which a peer works for at most this long.
const fn after(seconds: u64) -> Duration {
    secs(seconds).saturating_add(QUICK)
}

macro_rules! kinds {
    ($($kind:ident = $name:literal, $bytes_max:expr, $timeout:expr;)*) => {
        /// A kind of request. Its type has the same name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Kind { $($kind,)* }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// The text with which the request begins. Its fields follow if it ends with a space or a colon.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// The size limit of the request, including its name.
            pub const fn bytes_max(self) -> usize {
                match self { $(Self::$kind => $bytes_max,)* }
            }

            /// How long the sender waits for the response, unless it uses [`Peers::within`](crate::Peers::within).
            pub const fn timeout(self) -> Duration {
                match self { $(Self::$kind => $timeout,)* }
            }
        }
    };
}

// New requests get a name like "start-job ". The other forms are what version 0.2 understands.
kinds! {
    // actors
    StartJob = "start-job ", SMALL, secs(15);
    WithdrawCall = "withdraw-call ", SMALL, secs(2);
    Standby = "standby ", LARGE, secs(2);
    RestartFunction = "restart-function ", SMALL, secs(2);
    ReadDisks = "disks", SMALL, secs(5);
    ExposesSignUp = "exposes-sign-up", SMALL, secs(2);
    // The sender replaces these three timeouts by `docker.resolve_timeout`.
    ResolveLocalImage = "local-image ", SMALL, secs(10);
    ReadImageVolumes = "image-volumes ", SMALL, secs(10);
    FindMissingIsolation = "missing-isolation", SMALL, secs(10);
    CanBuild = "can-build", SMALL, secs(5);
    // The sender replaces these two timeouts, and watches the peer's route instead.
    RunBuildStep = "run-build-step ", LARGE, secs(3600);
    RelayStepEvent = "relay-step-event ", SMALL, secs(3600);

    // blob-store
    ReadArchive = r#"{"ReadArchive":"#, SMALL, secs(15);
    ReadBlob = r#"{"ReadBlob":"#, SMALL, secs(15);
    // An unresponsive peer delays a pull from a registry by these two timeouts.
    ReadManifest = r#"{"ReadManifest":"#, SMALL, secs(3);
    CanExportImage = r#"{"CanExportImage":"#, SMALL, secs(3);
    // The sender replaces these four by `packages.transfer_timeout`, or by the time that a start has left.
    CopyArchive = r#"{"CopyArchive":"#, SMALL, secs(300);
    CopyImage = r#"{"CopyImage":"#, SMALL, secs(300);
    ExportImage = r#"{"ExportImage":"#, SMALL, secs(300);
    ExportCachedImage = r#"{"ExportCachedImage":"#, SMALL, secs(300);
    ReadJobBlob = "read-job-blob ", SMALL, secs(15);
    CopyJobBlob = "copy-job-blob ", SMALL, secs(20);
    FindJobBlobs = "find-job-blobs ", SMALL, secs(5);

    // alerts
    SyncAlerts = r#"{"alerts.sync":"#, LARGE, secs(2);
    RelayAlert = r#"{"alerts.relay":"#, LARGE, secs(12);

    // volumes
    ReportVolumes = r#"volume-operations:"Report""#, SMALL, secs(6);
    StartOperation = r#"volume-operations:{"Start":"#, SMALL, secs(6);
    FindOperation = r#"volume-operations:{"Operation":"#, SMALL, secs(6);
    ListBackups = r#"volume-operations:{"Backups":"#, SMALL, secs(40);
    FindBackup = r#"volume-operations:{"FindsBackup":"#, SMALL, secs(6);
    FindPassword = r#"volume-operations:{"Password":"#, SMALL, secs(6);
    FetchPassword = r#"volume-operations:"FetchPassword""#, SMALL, secs(6);
    FetchImage = r#"volume-operations:{"FetchImage":"#, SMALL, secs(24 * 3600);
    ImportDisk = r#"volume-operations:{"Import":"#, SMALL, secs(24 * 3600);
    ReadChunk = r#"volume-operations:{"Read":"#, SMALL, secs(600);
    ReconcileDisks = r#"volume-operations:"Reconcile""#, SMALL, secs(40);

    // monitor
    ReadActivity = r#""Activity""#, SMALL, QUICK;
    // The sender allows a range that is read from disk as long as a search.
    ReadHistory = r#"{"History":"#, SMALL, QUICK;
    ReadEventSteps = r#"{"EventSteps":"#, SMALL, QUICK;
    CountQueued = r#"{"Queued":"#, SMALL, QUICK;
    SearchLines = r#"{"Lines":"#, SMALL, after(11);
    SearchOldestLines = r#"{"OldestLines":"#, SMALL, after(11);
    SearchCalls = r#"{"Calls":"#, SMALL, after(11);
    SearchDeadLetters = r#"{"SearchDeadLetters":"#, LARGE, after(20);
    ChangeDeadLetters = r#"{"ChangeDeadLetters":"#, LARGE, after(20);

    // doctor
    RunChecks = r#""Findings""#, SMALL, after(4);
    Probe = r#""Probe""#, SMALL, secs(2);
    ReadWorkloads = r#""Workloads""#, SMALL, QUICK;
    ReadSuspects = r#""Suspects""#, SMALL, QUICK;
    ReadResults = r#"{"Results":"#, LARGE, QUICK;
}

impl Kind {
    /// The kind of an encoded request.
    pub fn of(message: &[u8]) -> Option<Self> {
        let mut kinds = Self::ALL.iter().copied();
        kinds.find(|kind| message.starts_with(kind.name().as_bytes()))
    }

    pub(crate) fn has_fields(self) -> bool {
        self.name().ends_with([' ', ':'])
    }

    /// Closes the JSON object that the name opens.
    pub(crate) fn suffix(self) -> &'static [u8] {
        if self.name().contains('{') { b"}" } else { b"" }
    }
}
