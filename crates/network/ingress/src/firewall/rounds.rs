//! The rule by which a port counts as closed: it has failed in several rounds in a row, from different nodes if there are any.

use std::collections::VecDeque;

use super::findings::PortSet;

/// The number of those rounds. Each tries several connections within two seconds.
const ROUNDS: usize = 3;

/// Returns the ports that no prober reaches; none if no prober can tell. `ask` makes one round, and returns the ports that have
/// failed in it. If all ports are open, only the first prober is asked.
pub(super) async fn closed_to<N: Copy, F: Future<Output = Option<PortSet>>>(
    mut ports: PortSet,
    probers: Vec<N>,
    ask: impl Fn(N, PortSet) -> F,
) -> Option<PortSet> {
    let (mut probers, mut rounds) = (VecDeque::from(probers), 0);
    while rounds < ROUNDS && !ports.is_empty() {
        let prober = probers.pop_front()?;
        if let Some(failed) = ask(prober, ports.clone()).await {
            (ports, rounds) = (failed, rounds + 1);
            probers.push_back(prober);
        }
    }
    Some(ports)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::super::findings::tests::web;
    use super::*;

    /// Tests the ports 80 and 443 with these results of the rounds. Returns the verdict, and the nodes that were asked.
    async fn test(probers: &str, rounds: &[Option<&[u16]>]) -> (Option<PortSet>, String) {
        let asked = RefCell::new(String::new());
        let ask = |prober, ports: PortSet| {
            let failed = rounds[asked.borrow().len()];
            asked.borrow_mut().push(prober);
            std::future::ready(failed.map(|failed| &web(failed) & &ports))
        };
        let closed = closed_to(web(&[80, 443]), probers.chars().collect(), ask).await;
        (closed, asked.into_inner())
    }

    #[tokio::test]
    async fn open_ports_cost_one_call() {
        assert_eq!(test("abc", &[Some(&[])]).await, (Some(web(&[])), "a".to_owned()));
    }

    #[tokio::test]
    async fn a_port_is_closed_only_if_it_fails_in_every_round() {
        let rounds = [Some(&[80, 443][..]), Some(&[80, 443]), Some(&[80])];
        assert_eq!(test("abcd", &rounds).await, (Some(web(&[80])), "abc".to_owned()));
        assert_eq!(test("a", &rounds).await, (Some(web(&[80])), "aaa".to_owned()));
        let lost = [Some(&[80][..]), Some(&[])];
        assert_eq!(test("ab", &lost).await, (Some(web(&[])), "ab".to_owned()));
    }

    #[tokio::test]
    async fn a_node_that_does_not_answer_is_no_evidence() {
        let failed = Some(&[80][..]);
        let rounds = [None, failed, failed, failed];
        assert_eq!(test("ab", &rounds).await, (Some(web(&[80])), "abbb".to_owned()));
        assert_eq!(test("ab", &[failed, None, None]).await, (None, "aba".to_owned()));
        assert_eq!(test("", &[]).await, (None, String::new()));
    }
}
