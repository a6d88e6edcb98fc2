//! Draws a ring as SVG: one arc for each range of hashes, in the colour of its owner.

use std::fmt::Write;

use super::{Placement, Ring};

/// The approximate maximum number of arcs drawn. If a ring has more points, arcs that are too thin to see are
/// merged into their neighbours.
const ARCS_MAX: usize = 2000;
/// The maximum number of members listed in the legend.
const NAMED_MAX: usize = 40;

/// Renders a ring as a self-contained SVG image. All text is escaped.
pub fn svg(ring: &Ring, title: &str) -> String {
    let members = ring.members();
    let height = 440.max(70 + 20 * (members.len().min(NAMED_MAX) + 1));
    let mut out = String::new();
    let _ = write!(
        out,
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 760 {height}\" \
         font-family=\"sans-serif\" font-size=\"13\">\n<title>{title}</title>\n\
         <text x=\"20\" y=\"28\" font-size=\"16\">{title}</text>\n",
        title = escaped(title)
    );
    for (from, to, owner) in arcs(ring) {
        arc(&mut out, from, to, owner, members.len());
    }
    let _ = writeln!(
        out,
        "<text x=\"220\" y=\"245\" text-anchor=\"middle\">{} points</text>\n\
         <text x=\"220\" y=\"225\" text-anchor=\"middle\">{} instances</text>",
        ring.len(),
        members.len()
    );
    for (index, (member, share)) in members.iter().zip(ring.shares()).enumerate().take(NAMED_MAX) {
        let y = 60 + 20 * index;
        let _ = writeln!(
            out,
            "<rect x=\"450\" y=\"{}\" width=\"12\" height=\"12\" fill=\"{}\"/>\
             <text x=\"470\" y=\"{y}\">{} · {} · {:.1} %</text>",
            y - 11,
            colour(index, members.len()),
            escaped(&member.id),
            escaped(&member.key),
            share * 100.0
        );
    }
    if members.len() > NAMED_MAX {
        let y = 60 + 20 * NAMED_MAX;
        let _ = writeln!(out, "<text x=\"470\" y=\"{y}\">and {} more</text>", members.len() - NAMED_MAX);
    }
    out.push_str("</svg>\n");
    out
}

/// Returns the arcs as (start, end, owner), with positions from 0 to 1. Adjacent arcs with the same owner are
/// merged.
fn arcs(ring: &Ring) -> Vec<(f64, f64, usize)> {
    let turn = |hash: u64| hash as f64 / u64::MAX as f64;
    let Some((_, first)) = ring.points().next() else { return Vec::new() };
    let mut arcs: Vec<(f64, f64, usize)> = Vec::new();
    let mut from = 0.0;
    let thinnest = 1.0 / ARCS_MAX as f64;
    for (hash, owner) in ring.points().chain([(u64::MAX, first)]) {
        let to = turn(hash);
        match arcs.last_mut() {
            Some(last) if last.2 == owner || to - from < thinnest && ring.len() > ARCS_MAX => last.1 = to,
            _ => arcs.push((from, to, owner)),
        }
        from = to;
    }
    arcs
}

fn arc(out: &mut String, from: f64, to: f64, owner: usize, members: usize) {
    let colour = colour(owner, members);
    if to - from > 0.9999 {
        let _ = writeln!(
            out,
            "<circle cx=\"220\" cy=\"240\" r=\"150\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"40\"/>"
        );
        return;
    }
    let at = |turn: f64| {
        let angle = turn * std::f64::consts::TAU;
        (220.0 + 150.0 * angle.sin(), 240.0 - 150.0 * angle.cos())
    };
    let ((x1, y1), (x2, y2)) = (at(from), at(to));
    let large = i32::from(to - from > 0.5);
    let _ = writeln!(
        out,
        "<path d=\"M{x1:.2} {y1:.2}A150 150 0 {large} 1 {x2:.2} {y2:.2}\" fill=\"none\" \
         stroke=\"{colour}\" stroke-width=\"40\"/>"
    );
}

/// Returns a member's colour, with hues evenly spaced. Uses `#rrggbb`, because not all SVG viewers support
/// other notations.
fn colour(index: usize, members: usize) -> String {
    let hue = index as f64 / members.max(1) as f64;
    let light = if index.is_multiple_of(2) { 0.45 } else { 0.6 };
    let strength = 0.65 * (1.0 - (2.0 * light - 1.0f64).abs()) / 2.0;
    // Convert HSL to RGB: each channel is a phase-shifted function of the hue.
    let part = |shift: f64| {
        let turn = (hue + shift).fract() * 6.0;
        let wave = (2.0 - (turn - 3.0).abs()).clamp(0.0, 1.0) * 2.0 - 1.0;
        ((light + strength * wave) * 255.0).round() as u8
    };
    format!("#{:02x}{:02x}{:02x}", part(0.5), part(1.0 / 6.0), part(5.0 / 6.0))
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
