//! What each xDS client library cannot do. One table decides what a client is sent, and supplies its warnings and the
//! table in docs/reference/mesh-details.md.

use quorate_proto::xds;

use self::Limitation::*;

/// Something that a library cannot do, or does wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limitation {
    /// It must get no outlier detection.
    HangsWithEjection,
    /// It must be routed away from a cluster that has become empty.
    KeepsLastEndpoint,
    /// Its localities must have other names for each priority and transport.
    ReusesLocalities,
    /// It must get the sum of a route's weights.
    NeedsTotalWeight,
    /// Members cannot work around it.
    Unavoidable,
    /// It must have a cluster before a route uses it.
    RacesWithNewCluster,
    /// Its calls must avoid a ring while the ring's size changes.
    ResizesEarly,
    /// It must get one response at a time, with at most one assignment.
    CrashesOnBatches,
    /// It must get all routes in one resource.
    NoVirtualHosts,
    /// Its ring differs from the service's.
    OtherRing,
    /// It ignores an endpoint's hash key.
    NoIdHashing,
    /// It reloads a TLS file only after a rename.
    NoticesOnlyRenames,
}

/// A limitation of one library.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    /// The start of the library's user agent.
    library: &'static str,
    /// The first major and minor version without the limitation.
    fixed_in: Option<(u32, u32)>,
    /// The kind of limitation.
    pub limitation: Limitation,
    /// The effect and the remedy, as a sentence without its subject.
    text: &'static str,
}

const ENVOY: &str = "envoy";
const C_CORE: &str = "gRPC C-core";
const GO: &str = "gRPC Go";
const JAVA: &str = "gRPC Java";
const NODE: &str = "gRPC Node";

const fn row(
    library: &'static str,
    fixed_in: Option<(u32, u32)>,
    limitation: Limitation,
    text: &'static str,
) -> Row {
    Row { library, fixed_in, limitation, text }
}

static TABLE: &[Row] = &[
    row(ENVOY, Some((1, 39)), NoticesOnlyRenames, "reloads a TLS file only if it is renamed into place"),
    row(ENVOY, Some((1, 40)), NoVirtualHosts, "gets all routes again when one service's routes change"),
    row(C_CORE, Some((59, 0)), NoIdHashing, "misses the owners of keys on a ring of ids; use grpcio 1.86"),
    row(GO, Some((1, 80)), NoIdHashing, "misses the owners of keys on a ring of ids"),
    row(GO, Some((1, 80)), ResizesEarly, "resizes a ring too early, so it gets two clusters that take turns"),
    row(GO, None, RacesWithNewCluster, "can fail a few calls if routes changed while it was disconnected"),
    row(JAVA, None, HangsWithEjection, "gets no ejection of failing instances, as its calls would hang"),
    row(JAVA, None, KeepsLastEndpoint, "ignores that a cluster has become empty, so it is routed to another"),
    row(JAVA, None, OtherRing, "misses the owners of most keys; use Quorate's Java library"),
    row(JAVA, Some((1, 72)), OtherRing, "can keep an outdated ring, and call instances that have left it"),
    row(
        JAVA,
        Some((1, 72)),
        RacesWithNewCluster,
        "can fail a call if routes changed while it was disconnected",
    ),
    row(JAVA, None, ReusesLocalities, "confuses localities of the same name, so it gets unique names"),
    row(NODE, Some((1, 15)), NeedsTotalWeight, "can crash on a split, so it gets the sum of the weights"),
    row(NODE, None, Unavoidable, "can stall a call until its deadline when a ring changes"),
    row(NODE, None, Unavoidable, "waits up to two minutes after losing its member several times in a row"),
    row(NODE, None, NoIdHashing, "misses the owners of keys on a ring of ids"),
    row(NODE, None, CrashesOnBatches, "gets one update at a time, because two at once can crash it"),
];

impl Row {
    /// Describes the limitation.
    pub fn describe(&self) -> String {
        format!("{} {}", self.versions(), self.text)
    }

    fn versions(&self) -> String {
        let before = self.fixed_in.map(|(major, minor)| format!(" before {major}.{minor}"));
        format!("{}{}", self.library, before.unwrap_or_default())
    }
}

/// Returns the version that a client reports. Envoy has a field of its own for it.
pub fn version(node: &xds::Node) -> String {
    match node.user_agent_build_version.and_then(|build| build.version) {
        Some(version) => format!("{}.{}", version.major_number, version.minor_number),
        None => node.user_agent_version.clone(),
    }
}

/// Returns the limitations of a client. One that reports no version counts as the oldest.
pub fn limitations(node: &xds::Node) -> Vec<&'static Row> {
    let version = version(node);
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok());
    let version = numbers.next().zip(numbers.next()).unwrap_or_default();
    let of_library = TABLE.iter().filter(|row| node.user_agent_name.starts_with(row.library));
    of_library.filter(|row| row.fixed_in.is_none_or(|fixed| version < fixed)).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_manual_has_the_table() {
        let rows = super::TABLE.iter().map(|row| format!("| {} | {} |\n", row.versions(), row.text));
        let table = format!("|---|---|\n{}\n", String::from_iter(rows));
        assert!(
            include_str!("../../../docs/reference/mesh-details.md").contains(&table),
            "docs/reference/mesh-details.md needs:\n{table}"
        );
    }
}
