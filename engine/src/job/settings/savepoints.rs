//! The settings `savepoints`, `savepoint-every` and `recover-after`.

use serde::Deserializer;
use std::path::Path;
use std::time::Duration;

use super::sources::or_variable;
use super::values::{self, SettingValue};
use super::{Settings, paths};
use crate::peer::Builder;
#[cfg(feature = "savepoints")]
use crate::savepoint::Location;

/// The work of a job can be repeated, so a job recovers automatically unless its settings say otherwise.
const DEFAULT_RECOVER_AFTER: Duration = Duration::from_secs(60);
const NEVER: Duration = Duration::MAX;

/// A time, or `never`.
pub(super) struct TimeOrNever(pub(super) Duration);

impl SettingValue for TimeOrNever {
    fn read(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("never") {
            return Ok(Self(NEVER));
        }
        Duration::read(text).map(Self).map_err(|why| format!("{why}, or never"))
    }
}

pub(super) fn delay_in_flag(variable: &'static str) -> impl Fn(&str) -> Result<Duration, String> + Clone {
    move |text| or_variable::<TimeOrNever>(variable)(text).map(|delay| delay.0)
}

pub(super) fn delay_in_file<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    Ok(values::in_file::<D, TimeOrNever>(from)?.map(|delay| delay.0))
}

/// Expands a directory like the paths of the other settings, and leaves a URL as it is.
pub(super) fn resolve(location: String, base: &Path, home: Option<&Path>) -> Result<String, String> {
    // A mistyped URL, such as `s3:/bucket`, is left to the location's parser too, which explains it better.
    if location.split('/').next().is_some_and(|first| first.contains(':')) || values::is_off(&location) {
        return Ok(location);
    }
    let path = paths::expand("savepoints", Path::new(&location), base, home)?;
    let invalid = |path| format!("setting `savepoints`: the path {path:?} is not valid UTF-8");
    path.into_os_string().into_string().map_err(invalid)
}

/// Refuses a URL with a variable that no shell has expanded, because all jobs with that setting would share one
/// location. As with a path, the text is used literally if it already holds the data of an earlier run.
#[cfg(feature = "savepoints")]
async fn refuse_variable(location: &Location) -> Result<(), String> {
    let refusal = format!("{location} contains a variable that was not expanded; write the full URL");
    match location.list().await {
        Ok(savepoints) if savepoints.is_empty() => Err(refusal),
        Ok(_) => {
            crate::warn!(
                setting = "savepoints", path = %location,
                advice = "if `~`, `$` or quotes should be interpreted, stop the process, move the data to \
                 the intended location, and start it again",
                "using a path literally, because it exists"
            );
            Ok(())
        }
        Err(e) => {
            Err(format!("{refusal}. It is used literally only if it has savepoints, which is unknown: {e}"))
        }
    }
}

impl Settings {
    /// The time after which the job recovers automatically, if it has savepoints. `None` for `never`.
    pub(super) fn recovery_delay(&self) -> Option<Duration> {
        Some(self.recover_after.unwrap_or(DEFAULT_RECOVER_AFTER)).filter(|delay| *delay != NEVER)
    }

    pub(super) async fn apply_savepoints(&self, builder: Builder) -> Result<Builder, String> {
        let dependent = [("savepoint-every", self.savepoint_every), ("recover-after", self.recover_after)];
        match (&self.savepoints, dependent.into_iter().find(|(_, time)| time.is_some())) {
            (Some(location), _) if values::is_off(location) => Ok(builder),
            (Some(location), _) => self
                .with_location(builder, location)
                .await
                .map_err(|why| format!("setting `savepoints`: {why}")),
            (None, None) => Ok(builder),
            (None, Some((setting, _))) => Err(format!(
                "setting `{setting}` has no effect without `savepoints`. Set that to a shared directory or a URL such \
                 as s3://BUCKET/PATH: use --job-savepoints LOCATION, STANDIN_SAVEPOINTS=LOCATION, or savepoints = \
                 \"LOCATION\" in the settings file"
            )),
        }
    }

    #[cfg(feature = "savepoints")]
    async fn with_location(&self, builder: Builder, text: &str) -> Result<Builder, String> {
        let location = Location::open(text).map_err(|e| e.to_string())?;
        if text.contains("://") && paths::has_variable(text) {
            refuse_variable(&location).await?;
        }
        let mut builder = builder.savepoints(location);
        if let Some(interval) = self.savepoint_every {
            builder = builder.savepoint_every(interval);
        }
        if let Some(delay) = self.recovery_delay() {
            builder = builder.recover_after(delay);
        }
        Ok(builder)
    }

    #[cfg(not(feature = "savepoints"))]
    async fn with_location(&self, _: Builder, _: &str) -> Result<Builder, String> {
        Err("this program was built without standin's `savepoints` feature; enable it in Cargo.toml".into())
    }
}
