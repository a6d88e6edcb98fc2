//! Opens the backup that `--from` or `--to` names.

use quorate_backup::encryption::PrivateKeys;
use quorate_backup::store::{Location, Store};

use crate::failure::Outcome;
use crate::home::expand_home;
use crate::output::Output;

/// The progress bar template for reading a backup.
pub const PROGRESS_TEMPLATE: &str = "{spinner} {msg}  {wide_bar}  {binary_bytes}/{binary_total_bytes}  {eta}";

/// Opens an existing backup.
pub async fn open(text: &str, keys: PrivateKeys, output: &Output) -> Outcome<Store> {
    Ok(Store::open(parse(text, output)?, keys).await?)
}

/// Parses a location. Expands `~` in a directory, and warns that a bucket does not use the AWS CLI's profiles.
pub fn parse(text: &str, output: &Output) -> Outcome<Location> {
    let location = Location::parse(text)?;
    if let Location::Directory(path) = &location {
        return expand_home(path).map(Location::Directory);
    }
    if let Some(variable) =
        ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].into_iter().find(|name| std::env::var_os(name).is_some())
    {
        output.warn(&format!(
            "{variable} is ignored, because the files in ~/.aws are not read; to use the profile's credentials, run: \
             eval \"$(aws configure export-credentials --format env)\""
        ));
    }
    Ok(location)
}
