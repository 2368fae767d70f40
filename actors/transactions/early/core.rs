//! Selects the requests of a group whose forwarding nodes get an early result.

use std::collections::BTreeMap;
use troupe_base::ids::NodeId;
use troupe_base::limits::EARLY_RESULT_BYTES_MAX;
use troupe_control::layout::ReplicaSet;
use troupe_quorum::message::transaction::RequestResult;
use troupe_shard::WriteError;

/// The node that has forwarded a transaction to the leader, and that node's number for the call.
#[derive(Clone, Copy, Debug)]
pub struct Forwarder {
    pub node: NodeId,
    pub call: u64,
}

/// The early results to send to each forwarding node, each with its call number.
pub(super) type ResultsByNode = BTreeMap<NodeId, Vec<(u64, RequestResult)>>;

/// Selects the `forwarded` requests of a chosen proposal whose results can be sent early. `sets`
/// are the replica sets of all live layout versions.
///
/// A result qualifies if it is final, and if the leader and the forwarder together are a quorum of
/// every set. The total size is limited to [`EARLY_RESULT_BYTES_MAX`].
pub(super) fn select<'o>(
    leader: NodeId,
    sets: &[ReplicaSet],
    forwarded: impl IntoIterator<Item = (Forwarder, &'o RequestResult)>,
) -> ResultsByNode {
    let mut selected = ResultsByNode::new();
    let mut room = EARLY_RESULT_BYTES_MAX;
    for (Forwarder { node, call }, result) in forwarded {
        // After any other error, the leader or the forwarder may retry the request.
        let is_final = matches!(result, Ok(_) | Err(WriteError::ConditionFailed(_)));
        if !is_final || !sets.iter().all(|set| are_enough(set, [leader, node])) {
            continue;
        }

        let Some(left) = room.checked_sub(encoded_bytes(result)) else {
            continue;
        };
        room = left;
        selected
            .entry(node)
            .or_default()
            .push((call, result.clone()));
    }

    debug_assert_eq!(
        selected
            .values()
            .flatten()
            .map(|(_, result)| encoded_bytes(result))
            .sum::<usize>(),
        EARLY_RESULT_BYTES_MAX - room,
        "the early results of all nodes share one size limit"
    );
    selected
}

/// Returns whether the two nodes in `pair` are both a majority and a write quorum of `set`, so that
/// their commits alone complete the Store phase for that set.
fn are_enough(set: &ReplicaSet, pair: [NodeId; 2]) -> bool {
    let members = set.nodes.iter().filter(|node| pair.contains(node));
    members.count() >= set.majority().max(set.write_quorum)
}

fn encoded_bytes(result: &RequestResult) -> usize {
    postcard::serialized_size(result).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_causality::Value;
    use troupe_control::layout::Consistency;
    use troupe_quorum::message::transaction::OperationResult;

    /// The places of the outcomes that the leader 1 sends to node 2.
    fn selected(sets: &[&[u8]], mode: Consistency, results: &[RequestResult]) -> Vec<u64> {
        let id = |number: &u8| NodeId([*number; 32]);
        let set = |nodes: &&[u8]| ReplicaSet::new(&nodes.iter().map(id).collect::<Vec<_>>(), mode);
        let sets: Vec<_> = sets.iter().map(set).collect();

        let forwarders = (0..).map(|call| Forwarder { node: id(&2), call });
        let sent = select(id(&1), &sets, forwarders.zip(results)).remove(&id(&2));
        sent.iter().flatten().map(|(call, _)| *call).collect()
    }

    #[test]
    fn leader_and_forwarder_must_be_a_majority_of_each_live_version_in_every_mode() {
        for mode in [
            Consistency::Consistent,
            Consistency::Degraded,
            Consistency::Dangerous,
        ] {
            let is_sent = |sets: &[&[u8]]| selected(sets, mode, &[Ok(Vec::new())]) == [0];
            assert!(is_sent(&[&[1, 2]]));
            assert!(is_sent(&[&[1, 2, 3]]));
            assert!(is_sent(&[&[1, 2, 3], &[1, 2, 4]]));

            assert!(!is_sent(&[&[1, 3, 4]]));
            assert!(!is_sent(&[&[1, 2, 3, 4]]));
            assert!(!is_sent(&[&[1, 2, 3], &[1, 3, 4]]));
            assert!(!is_sent(&[&[1, 2, 3], &[2, 3, 4]]));
            assert!(!is_sent(&[&[1, 3, 4], &[1, 2, 3]]));
        }
    }

    #[test]
    fn only_final_results_are_sent_and_only_as_many_as_fit() {
        let over_half = Ok(vec![OperationResult {
            values: vec![Value::Bytes(vec![0; EARLY_RESULT_BYTES_MAX / 2].into())],
            ..OperationResult::default()
        }]);
        let results = [
            Err(WriteError::OutOfCandidates),
            over_half.clone(),
            over_half,
            Err(WriteError::ConditionFailed(Vec::new())),
        ];
        assert_eq!(
            selected(&[&[1, 2, 3]], Consistency::Consistent, &results),
            [1, 3]
        );
    }
}
