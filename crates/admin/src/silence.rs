//! Nodes that a command asked in vain. What they hold is unknown, and must not count as good or as bad.

use std::fmt;
use weft_client::NodeAnswer;
use weft_types::NodeId;
use weft_types::map::ClusterMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Silence {
    pub node: NodeId,
    pub name: String,
    pub why: String,
}

impl Silence {
    #[must_use]
    pub fn new(map: &ClusterMap, node: NodeId, why: &dyn fmt::Display) -> Self {
        let name = map.nodes.iter().find(|known| known.id == node).map_or_else(|| node.to_string(), |n| n.name.clone());
        Self { node, name, why: why.to_string() }
    }

    /// Of those that failed.
    #[must_use]
    pub fn among(map: &ClusterMap, answers: &[NodeAnswer]) -> Vec<Self> {
        answers.iter().filter_map(|answer| Some(Self::new(map, answer.node, answer.reply.as_ref().err()?))).collect()
    }

    /// As part of a sentence.
    #[must_use]
    pub fn listed(all: &[Self]) -> String {
        all.iter().map(Self::to_string).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "node {} could not be asked ({})", self.name, self.why)
    }
}
