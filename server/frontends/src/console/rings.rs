//! Who owns which keys of a service, and what a change would move. Who may not see all of its instances sees none of this.

use std::sync::Arc;

use axum::Json;
use axum::http::{HeaderName, header};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::{Service, ServiceName};
use quorate_core::request::Consistency;
use quorate_core::ring::movement::movement;
use quorate_core::ring::picture::svg;
use quorate_core::ring::{Member, Placement, hash_key};
use serde::{Deserialize, Serialize};

use super::asking::{Answer, Refusal, Visitor};

/// A change is tried at so many places, evenly around the ring: keys drawn by chance would miss the shares that its picture
/// tells.
const PLACES: u64 = 10_000;
/// Instances that would stand in for an owner.
const STAND_INS: usize = 2;

/// Which service.
#[derive(Debug, Deserialize)]
pub struct Wanted {
    namespace: String,
    service: String,
}

/// Which key of which service.
#[derive(Debug, Deserialize)]
pub struct WantedOwner {
    namespace: String,
    service: String,
    key: String,
}

/// Which change of which service.
#[derive(Debug, Deserialize)]
pub struct WantedMoves {
    namespace: String,
    service: String,
    instance: String,
    /// Its weight then; 0 is without it.
    weight: u32,
}

/// Where a key lives.
#[derive(Debug, Serialize)]
pub struct OwnerJson {
    /// The first owns it, the others stand in for it.
    owners: Vec<String>,
    /// An instance that drains and must let go of the key first.
    handing_over: Option<String>,
}

/// What a change moves.
#[derive(Debug, Serialize)]
pub struct MovesJson {
    /// Of a thousand keys.
    moved: u64,
    /// Who gets them, and how many of a thousand.
    to: Vec<(Arc<str>, u64)>,
}

/// The ring as a picture.
pub async fn picture(
    visitor: Visitor,
    wanted: Wanted,
) -> Result<([(HeaderName, &'static str); 1], String), Refusal> {
    let service = whole(&visitor, &wanted.namespace, &wanted.service).await?;
    let picture = svg(&service.ring().ring, &service.name().to_string());
    Ok(([(header::CONTENT_TYPE, "image/svg+xml")], picture))
}

/// Who owns a key.
pub async fn owner(visitor: Visitor, wanted: WantedOwner) -> Answer<OwnerJson> {
    let service = whole(&visitor, &wanted.namespace, &wanted.service).await?;
    let ring = service.ring();
    let owners = ring.locate(wanted.key.as_bytes(), 1 + STAND_INS);
    let handing_over = service.handing_over(hash_key(&wanted.key));
    Ok(Json(OwnerJson {
        owners: owners.into_iter().map(|entry| entry.instance.id.clone()).collect(),
        handing_over: handing_over.map(|entry| entry.instance.id.clone()),
    }))
}

/// What moves if an instance gets another weight, or goes.
pub async fn moves(visitor: Visitor, wanted: WantedMoves) -> Answer<MovesJson> {
    let service = whole(&visitor, &wanted.namespace, &wanted.service).await?;
    let now = service.ring().ring.clone();
    let changed =
        now.members().iter().filter_map(|member| match (*member.id == *wanted.instance, wanted.weight) {
            (true, 0) => None,
            (true, weight) => Some(Member { weight, ..member.clone() }),
            (false, _) => Some(member.clone()),
        });
    let then = now.update(changed);
    let hashes: Vec<u64> = (0..PLACES).map(|place| u64::MAX / PLACES * place).collect();
    let moved = movement(now.as_ref(), &then, &hashes);
    let permille = |keys: u64| (keys * 1000).div_ceil(PLACES);
    let mut to = std::collections::BTreeMap::new();
    for ((_, owner), keys) in &moved.flows {
        *to.entry(owner.clone()).or_default() += keys;
    }
    Ok(Json(MovesJson {
        moved: permille(moved.moved),
        to: to.into_iter().map(|(owner, keys)| (owner, permille(keys))).collect(),
    }))
}

async fn whole(visitor: &Visitor, namespace: &str, service: &str) -> Result<Arc<Service>, Error> {
    let name = ServiceName::new(namespace, service)?;
    let discovery = visitor.discovery();
    discovery.wait_directory(Consistency::Session).await?;
    let service = discovery.service(&name);
    let entries = service.entries();
    if discovery.visible(&name, entries, &visitor.identities).len() < entries.len() {
        let detail = format!("the ring shows all instances of {name}, and you may not see them all");
        return Err(Error::new(ErrorKind::NoAuth, detail));
    }
    Ok(service)
}
