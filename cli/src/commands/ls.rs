//! `quorate ls`: lists a node's children, or all nodes below it.

use clap::Args;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;
use serde::Serialize;

use crate::api::Call;
use crate::context::Context;
use crate::failure::{NOT_FOUND, Outcome};
use crate::output::human::{excerpt, instant, size};
use crate::output::json::{DataJson, StatJson};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// List a node's children.
#[derive(Args, Debug)]
pub struct LsArguments {
    /// Path of the parent node.
    #[arg(default_value = "/")]
    path: String,
    /// List all descendants as paths. The tree is read level by level, so the result is not atomic.
    #[arg(short = 'R', visible_short_alias = 'r', long)]
    recursive: bool,
    /// Show metadata.
    #[arg(long)]
    stat: bool,
    /// Show the beginning of each node's data. JSON output includes all of it.
    #[arg(long)]
    data: bool,
}

/// The JSON output of `quorate ls`. `zxid` is the zxid at which the children were read. A recursive listing
/// takes several reads, and reports the zxid of the first.
#[derive(Debug, Serialize)]
struct ListJson {
    path: String,
    zxid: u64,
    children: Vec<ChildJson>,
}

/// A child node. In a recursive list, `name` is the path relative to the parent.
#[derive(Debug, Serialize)]
struct ChildJson {
    name: String,
    #[serde(flatten)]
    data: DataJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<StatJson>,
}

/// A child node as returned by a list request.
#[derive(Clone, Debug)]
pub struct ListedNode {
    /// The node's path, relative to the node that was listed.
    pub name: String,
    /// The node's metadata, or `None` if the caller may not read the node.
    pub stat: Option<Stat>,
    pub data: Option<bytes::Bytes>,
}

impl ListedNode {
    /// Returns the number of children, or 0 if the caller may not read the node.
    pub fn children(&self) -> i32 {
        self.stat.map_or(0, |stat| stat.num_children)
    }
}

pub async fn run(arguments: LsArguments, context: &mut Context) -> Outcome {
    let LsArguments { path, recursive, stat: with_stat, data: with_data } = arguments;
    let (mut nodes, zxid) = children(context, &path, with_data).await?;
    if recursive {
        let mut next = 0;
        while next < nodes.len() {
            if nodes[next].children() > 0 {
                let name = nodes[next].name.clone();
                let below = below(context, &join(&path, &name), with_data).await?;
                nodes.extend(
                    below.into_iter().map(|child| ListedNode { name: join(&name, &child.name), ..child }),
                );
            }
            next += 1;
        }
        // Sort depth-first, by making "/" sort before every other character.
        nodes.sort_by_cached_key(|node| node.name.replace('/', "\0"));
    }
    let document = ListJson {
        path,
        zxid,
        children: nodes.iter().map(|node| child_json(node, with_stat, with_data)).collect(),
    };
    context.output.show(&document, |style| match (with_stat, with_data) {
        (false, false) => nodes.iter().map(|node| format!("{}\n", painted(style, node))).collect(),
        _ => table(style, &nodes, with_stat, with_data),
    })
}

/// Lists a node's children with their metadata in one consistent read. Returns the children and the zxid of
/// the read.
pub async fn children(context: &mut Context, path: &str, with_data: bool) -> Outcome<(Vec<ListedNode>, u64)> {
    let request = v1::ListRequest {
        path: path.into(),
        with_stat: true,
        with_data,
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
        ..v1::ListRequest::default()
    };
    let (children, zxid) = context
        .api
        .znodes(Call::Read, path, async |client| {
            let mut parts = client.list(request.clone()).await?.into_inner();
            let (mut children, mut zxid) = (Vec::new(), 0);
            while let Some(part) = parts.message().await? {
                zxid = part.zxid;
                children.extend(part.children);
            }
            Ok((children, zxid))
        })
        .await?;
    context.api.observe_zxid(zxid);
    let listed = children.into_iter().map(|child| ListedNode {
        name: child.name,
        stat: child.stat.map(Stat::from),
        data: child.data,
    });
    Ok((listed.collect(), zxid))
}

/// Like [`children`], but returns an empty list if the node was deleted concurrently.
pub async fn below(context: &mut Context, path: &str, with_data: bool) -> Outcome<Vec<ListedNode>> {
    match children(context, path, with_data).await {
        Ok((children, _)) => Ok(children),
        Err(failure) if failure.exit_code() == NOT_FOUND => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

/// Returns the node's name, coloured by its kind.
pub fn painted(style: &Style, node: &ListedNode) -> String {
    colour(node)(style, &node.name)
}

/// Returns the style for an unreadable, ephemeral, parent or leaf node.
fn colour(node: &ListedNode) -> fn(&Style, &str) -> String {
    match node.stat {
        None => Style::dim,
        Some(stat) if stat.ephemeral_owner.0 != 0 => Style::ephemeral,
        Some(stat) if stat.num_children > 0 => Style::parent,
        Some(_) => |_, name| name.into(),
    }
}

fn child_json(node: &ListedNode, with_stat: bool, with_data: bool) -> ChildJson {
    ChildJson {
        name: node.name.clone(),
        data: DataJson::new(node.data.as_deref().filter(|_| with_data)),
        stat: node.stat.as_ref().filter(|_| with_stat).map(Into::into),
    }
}

fn table(style: &Style, nodes: &[ListedNode], with_stat: bool, with_data: bool) -> String {
    let mut header = vec!["NAME"];
    if with_stat {
        header.extend(["KIND", "SIZE", "CHILDREN", "VERSION", "MODIFIED (UTC)", "ZXID"]);
    }
    if with_data {
        header.push("DATA");
    }
    let mut table = Table::new(&header);
    for node in nodes {
        let mut row = vec![Cell::text(&node.name).painted(colour(node))];
        match &node.stat {
            _ if !with_stat => {}
            Some(stat) => {
                let kind = if stat.ephemeral_owner.0 == 0 { "persistent" } else { "ephemeral" };
                row.extend([
                    Cell::text(kind),
                    Cell::number(size(u64::try_from(stat.data_length).unwrap_or_default())),
                    Cell::number(stat.num_children),
                    Cell::number(stat.version),
                    Cell::text(instant(stat.mtime)),
                    Cell::number(stat.mzxid),
                ]);
            }
            None => {
                row.push(Cell::text("not readable").painted(Style::dim));
                row.extend((0..5).map(|_| Cell::number("-").painted(Style::dim)));
            }
        }
        if with_data {
            row.push(Cell::text(node.data.as_deref().map(|data| excerpt(data, 60)).unwrap_or_default()));
        }
        table.row(row);
    }
    table.render(style)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_json_is_stable() {
        let node = ListedNode {
            name: "b".into(),
            stat: Some(Stat::default()),
            data: Some(bytes::Bytes::from_static(b"x")),
        };
        let list = |with_stat, with_data| {
            let children = vec![child_json(&node, with_stat, with_data)];
            serde_json::to_string(&ListJson { path: "/a".into(), zxid: 7, children }).expect("serializes")
        };
        assert_eq!(list(false, false), r#"{"path":"/a","zxid":7,"children":[{"name":"b"}]}"#);
        assert_eq!(list(false, true), r#"{"path":"/a","zxid":7,"children":[{"name":"b","data":"x"}]}"#);
        assert!(list(true, false).contains(r#""children":[{"name":"b","stat":{"czxid":0,"#));
    }
}
