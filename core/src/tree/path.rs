//! Validates, splits and joins node paths.
//!
//! The path rules are ZooKeeper's (docs/reference/semantics.md, "Paths"). ZooKeeper rejects UTF-16 surrogates, which
//! Java uses to represent characters above U+FFFF. Those characters are therefore rejected here too.

use crate::error::Error;

/// The maximum length of a path in bytes. A longer path is rejected with `BadArguments`. Watch
/// events and lists of ephemeral nodes contain full paths, so without a limit one command could produce a
/// very large amount of data.
pub const PATH_BYTES_MAX: usize = 8 * 1024;

/// The path of the node that lists the cluster's members. ZooKeeper clients read it to find the servers.
pub const CONFIG_PATH: &str = "/zookeeper/config";

/// The nodes that can be neither created nor deleted.
pub const RESERVED: [&str; 4] = ["/", "/zookeeper", "/zookeeper/quota", CONFIG_PATH];

/// Returns whether `path` is a reserved node, which can be neither created nor deleted.
pub fn is_reserved(path: &str) -> bool {
    path.len() <= CONFIG_PATH.len() && RESERVED.contains(&path)
}

/// Checks that `path` is a valid node path.
///
/// # Errors
/// `BadArguments`, which names the problem.
pub fn validate(path: &str) -> Result<(), Error> {
    if path.is_empty() {
        return Err(bad(path, "is empty"));
    }
    if !path.starts_with('/') {
        return Err(bad(path, "does not start with a slash"));
    }
    if path.len() == 1 {
        return Ok(());
    }
    if path.len() > PATH_BYTES_MAX {
        return Err(bad(path, "is longer than 8192 bytes"));
    }
    if path.ends_with('/') {
        return Err(bad(path, "ends with a slash"));
    }
    let mut name_length = 0;
    let mut dots_only = true;
    for byte in path.as_bytes()[1..].iter().copied().chain([b'/']) {
        match byte {
            b'/' => {
                if name_length == 0 {
                    return Err(bad(path, "has an empty name between two slashes"));
                }
                if dots_only && name_length <= 2 {
                    return Err(bad(path, "has a \".\" or \"..\" segment; relative paths are not allowed"));
                }
                (name_length, dots_only) = (0, true);
            }
            0..=0x1f | 0x7f => return Err(bad(path, "contains a control character")),
            0x80.. => return validate_unicode(path),
            _ => {
                name_length += 1;
                dots_only &= byte == b'.';
            }
        }
    }
    Ok(())
}

/// Validates a path that contains non-ASCII characters.
fn validate_unicode(path: &str) -> Result<(), Error> {
    for character in path.chars() {
        if is_forbidden(character) {
            return Err(bad(path, "contains a character that is not allowed"));
        }
    }
    for name in path[1..].split('/') {
        match name {
            "" => return Err(bad(path, "has an empty name between two slashes")),
            "." | ".." => {
                return Err(bad(path, "has a \".\" or \"..\" segment; relative paths are not allowed"));
            }
            _ => {}
        }
    }
    Ok(())
}

pub(crate) fn is_forbidden(character: char) -> bool {
    matches!(character, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

/// Splits a path at its last slash into parent and name. The parent of a top-level node is "", which denotes
/// the root.
///
/// # Errors
/// `BadArguments` if the path has no slash or contains a NUL character.
pub fn split_last(path: &str) -> Result<(&str, &str), Error> {
    match last_slash(path) {
        Some(slash) if !path.contains('\0') => Ok((&path[..slash], &path[slash + 1..])),
        Some(_) => Err(bad(path, "contains a NUL character")),
        None => Err(bad(path, "has no slash")),
    }
}

/// Returns the path of a node's parent. The root is its own parent.
pub fn parent(path: &str) -> &str {
    last_slash(path).map_or("/", |slash| &path[..slash.max(1)])
}

/// Returns the ancestors of `path`, nearest first. The root has none.
pub(crate) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    let above = |path: &str| match split_last(path) {
        Ok(("", "")) | Err(_) => None,
        Ok((parent, _)) => Some(parent.len()),
    };
    let mut rest = path;
    std::iter::from_fn(move || {
        let length = above(rest)?;
        rest = if length == 0 { &rest[..1] } else { &rest[..length] };
        Some(rest)
    })
}

/// Returns the ancestor of `path` that is `length` bytes long, if there is one.
pub(crate) fn ancestor_of_length(path: &str, length: usize) -> Option<&str> {
    let next = *path.as_bytes().get(length)?;
    // The root is the only ancestor that no slash follows.
    if length == 1 || next == b'/' { path.get(..length) } else { None }
}

/// Returns the part after the last slash.
pub fn last_name(path: &str) -> &str {
    &path[last_slash(path).map_or(0, |slash| slash + 1)..]
}

/// Returns the index of the last slash. Names are short, so a plain reverse scan is faster than `str::rfind`.
fn last_slash(path: &str) -> Option<usize> {
    path.as_bytes().iter().rposition(|byte| *byte == b'/')
}

/// Returns whether `path` is `root` or one of its descendants.
pub fn is_within(path: &str, root: &str) -> bool {
    root == "/" || path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Joins a parent's path and a child's name.
pub fn join(parent: &str, name: &str) -> String {
    let parent = if parent == "/" { "" } else { parent };
    let mut path = String::with_capacity(parent.len() + 1 + name.len());
    path.push_str(parent);
    path.push('/');
    path.push_str(name);
    path
}

fn bad(path: &str, problem: &str) -> Error {
    Error::bad_arguments(format!("path {:?} {problem}", excerpt(path)))
}

/// Truncates a path to at most 200 bytes, for use in error messages.
pub(crate) fn excerpt(path: &str) -> &str {
    &path[..path.floor_char_boundary(200)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn good_paths_are_accepted() {
        for path in
            ["/", "/a", "/a/b", "/.a", "/a.", "/...", "/a/..b", "/naïve/日本", "/a b", "/\u{a0}", "/\u{ffef}"]
        {
            assert_eq!(validate(path), Ok(()), "{path:?}");
        }
    }

    #[test]
    fn bad_paths_are_rejected() {
        for path in [
            "",
            "a",
            "a/b",
            "/a/",
            "//",
            "//a",
            "/a//b",
            "/.",
            "/..",
            "/a/.",
            "/a/../b",
            "/./a",
            "/é/.",
            "/é//b",
            "/a\0b",
            "/a\u{1}",
            "/a\u{1f}",
            "/a\u{7f}",
            "/a\u{9f}",
            "/\u{e000}",
            "/\u{f8ff}",
            "/\u{fff0}",
            "/\u{ffff}",
            "/\u{1f600}",
        ] {
            assert_eq!(validate(path).map_err(|error| error.kind), Err(ErrorKind::BadArguments), "{path:?}");
        }
        assert!(validate(&format!("/{}", "x".repeat(PATH_BYTES_MAX - 1))).is_ok());
        assert!(validate(&format!("/{}", "x".repeat(PATH_BYTES_MAX))).is_err());
    }

    #[test]
    fn paths_are_split_and_joined() {
        assert_eq!(split_last("/a/b"), Ok(("/a", "b")));
        assert_eq!(split_last("/a"), Ok(("", "a")));
        assert_eq!(split_last("/"), Ok(("", "")));
        assert!(split_last("a").is_err() && split_last("/a\0").is_err());
        assert_eq!((join("/", "a"), join("/a", "b")), ("/a".into(), "/a/b".into()));
    }

    #[test]
    fn an_excerpt_ends_between_characters() {
        assert!(excerpt(&"é".repeat(1000)).len() <= 200);
    }
}
