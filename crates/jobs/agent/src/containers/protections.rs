//! The rules for a task's image: its user must not be root, or it must not be pulled.

use super::{invalid, recoverable};
use crate::driver::TaskSetupError;
use crate::task::TaskContext;

/// Refuses a task that must not run as root, unless its user is known to be another one.
pub(super) fn check_user(task: &TaskContext, of_image: &str) -> Result<(), TaskSetupError> {
    if !task.spec.meta.is_non_root {
        return Ok(());
    }
    let own = task.interpolate(&task.spec.user);
    root_problem(if own.is_empty() { of_image } else { &own }).map_or(Ok(()), |problem| Err(invalid(problem)))
}

/// Returns the reason why `USER[:GROUP]` may be root. As for a kubelet, a name may be: the image decides about its number.
fn root_problem(user: &str) -> Option<String> {
    let name = user.split(':').next().unwrap_or_default();
    let problem = match name.parse::<u32>() {
        Ok(1..) => return None,
        Err(_) if !matches!(name, "" | "root") => {
            format!("the image's user {name:?} is a name, which may stand for root")
        }
        _ => "the image runs as root".to_owned(),
    };
    Some(format!(
        "runAsNonRoot is set, and {problem}; set runAsUser to a number other than 0"
    ))
}

/// Returns the error of a task that must not pull an image which the node lacks.
pub(super) fn absent_image(name: &str) -> TaskSetupError {
    recoverable(format!(
        "The image `{name}` is not on this node, and its pull policy forbids a pull; load it there, or remove \
         pull_policy or imagePullPolicy"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_above_zero_is_known_not_to_be_root() {
        for user in ["", "0", "00:5", ":5", "root", "app", "-1"] {
            assert!(root_problem(user).is_some(), "{user}");
        }
        for user in ["1000", "65532:0"] {
            assert_eq!(root_problem(user), None);
        }
    }
}
