//! The limits and intervals of the ingress's control plane.

use std::time::Duration;

/// The time for which a withdrawal waits for a node that has not received it.
pub const SILENT_NODE_WAIT: Duration = Duration::from_secs(2);
/// The time for which it then waits for running requests.
pub const RUNNING_REQUESTS_WAIT: Duration = Duration::from_secs(30);
/// The time for which the leader holds a node's request while the view does not change. Each request brings new counters.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The same while the ingress is disabled.
pub const IDLE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The time beyond those after which a node gives up on its request, and the leader on the node's last report.
pub const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);
/// The pause between two looks at who leads.
pub const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before the leader's part starts again within one term.
pub const LEADER_RESTART_PAUSE: Duration = Duration::from_millis(250);
/// The longest wait of an operation for a leader.
pub const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest wait of a status for the leader, after which the node answers from its own view.
pub const STATUS_WAIT_MAX: Duration = Duration::from_secs(4);
/// The shortest time between two views, which bounds the leader's work during many commits.
pub const VIEW_PAUSE: Duration = Duration::from_millis(20);
/// The interval at which the leader looks for deleted Ingresses.
pub const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait of `enable` and `disable` for the nodes to follow.
pub const SETTINGS_WAIT_MAX: Duration = Duration::from_secs(10);
/// The largest settings.
pub const SETTINGS_BYTES_MAX: usize = 64 << 10;
/// The largest view, report or status.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The shortest time between two decisions about the objects of Kubernetes.
pub const KUBERNETES_PAUSE: Duration = Duration::from_millis(50);
/// The time after which an unchanged admission policy is written again: an administrator or a restore may have removed it.
pub const POLICY_REWRITTEN_AFTER: Duration = Duration::from_secs(30);
/// The time for which a problem of an Ingress or a Service has to last before it becomes an Event.
pub const WARNING_DELAY: Duration = Duration::from_secs(3);
/// The most Pods behind one Ingress of Kubernetes. Its backends have equal shares of them.
pub const INGRESS_PODS_MAX: usize = 10_000;
/// The most addresses of nodes in the status of an Ingress or a Service.
pub const STATUS_ADDRESSES_MAX: usize = 32;
