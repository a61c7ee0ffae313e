//! The launcher through which every scenario starts and stops its labs.

use super::disks::Disks;
use super::{TimeShim, World};
use crate::Arguments;
use crate::venue::Venue;
use crate::verdict::{check_empty, check_ok, has_case_failed, note, ok_or_fail};
use cryptorun_lab::demo::layout::PORT_COUNT;
use cryptorun_lab::demo::stages::bring_up;
use cryptorun_lab::demo::{DemoOptions, Lab};
use cryptorun_lab::netns::Namespaces;
use cryptorun_lab::ports::reserve_free_block;
use cryptorun_lab::probe::{ProbeError, Result, ensure, fail};
use cryptorun_platform::clock::{Clock, SystemClock};
use cryptorun_platform::random::{Random, SeededRandom};
use rustix::process::{Pid, test_kill_process};
use std::cell::{Cell, RefCell};
use std::fs;
use std::rc::Rc;
use tokio::time::Instant;

/// The settings in which a scenario's lab differs from the demo.
#[derive(Default)]
pub struct LabConfig<'a> {
    /// Keys and values to set under `limits:` in `cluster.yaml`.
    pub limits: &'a [(&'a str, &'a str)],
    /// The network namespaces to run the regions in. One node and one worker then also get a small disk.
    pub namespaces: Option<Namespaces>,
    /// The library to preload into every node and worker, which injects clock errors and slow disk syncs.
    pub shim: Option<Rc<TimeShim>>,
    /// Whether to enable the cold tier's tables.
    pub cold_tables: bool,
    /// Whether to create a hot scope for each region's venue feed, so that the feed can fail over to another region.
    pub feed_failover: bool,
    /// Whether to simulate all four venues instead of only Kraken.
    pub all_venues: bool,
    /// Whether users approve with their certificates alone, as they must with an earlier release.
    pub unsigned_approvals: bool,
    /// Adjusts the lab's options before the lab is prepared.
    pub adjust_options: Option<fn(&mut DemoOptions)>,
    pub setup: Option<SetupHook<'a>>,
}

/// Modifies a prepared lab's files before any process starts.
type SetupHook<'a> = &'a dyn Fn(&Lab) -> Result;

/// Starts a lab on free ports, runs `body` once all regions are in sync, and stops the lab.
///
/// A failure of `body` is a failed check. Returns a failure only if the lab cannot be started or removed.
pub async fn launch(
    config: &LabConfig<'_>,
    name: &str,
    arguments: &Arguments,
    body: impl AsyncFnOnce(&World) -> Result,
) -> Result {
    let (base_port, _reservation) = match arguments.base_port {
        Some(port) => (port, None),
        None => reserve_free_block(PORT_COUNT).map(|(port, listener)| (port, Some(listener)))?,
    };
    let world = start(config, lab_options(config, name, arguments, base_port)?, arguments).await?;
    let run_job = async |name| {
        if world.bucket.is_some() {
            check_ok(name, world.run_job().await.map(|()| "exit 0"));
        }
    };
    run_job("the scheduled job runs").await;
    ok_or_fail("the case completes", body(&world).await);
    run_job("the scheduled job runs again").await;
    stop(world, arguments.keep).await
}

/// Replaces the first occurrence of `from` with `to` in the configuration file of `name`. Fails if the file lacks that
/// text.
pub fn replace_in_config(lab: &Lab, name: &str, from: &str, to: &str) -> Result {
    let text = fs::read_to_string(lab.config_file(name))?;
    ensure(text.contains(from), format!("{name}.yaml has no '{from}'"))?;
    Ok(fs::write(lab.config_file(name), text.replacen(from, to, 1))?)
}

fn lab_options(
    config: &LabConfig,
    name: &str,
    arguments: &Arguments,
    base_port: u16,
) -> Result<DemoOptions> {
    let temporary =
        std::env::temp_dir().join(format!("cryptorun-scenarios-{}", std::process::id()));
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let data = arguments.data.as_ref().unwrap_or(&temporary).join(name);
    let missing = |error| fail(format!("cannot find {}: {error}", arguments.program.display()));
    let mut options = DemoOptions {
        fast: !arguments.real_times,
        hold: true,
        rtt: None,
        json: true,
        cold_tables: config.cold_tables || arguments.bucket.is_some(),
        application: arguments.bucket.is_some(),
        feed_failover: config.feed_failover,
        all_venues: config.all_venues,
        signed_approvals: !config.unsigned_approvals,
        namespaces: config.namespaces.clone(),
        ..DemoOptions::lab(arguments.program.canonicalize().or_else(missing)?, data, base_port)
    };
    config.adjust_options.iter().for_each(|change| change(&mut options));
    Ok(options)
}

async fn start(
    config: &LabConfig<'_>,
    options: DemoOptions,
    arguments: &Arguments,
) -> Result<World> {
    let mut lab = Lab::prepare(&options).await?;
    apply_limits(&lab, config.limits)?;
    if let Some(shim) = &config.shim {
        shim.preload_into(&mut lab)?;
    }
    let random = SeededRandom::new(arguments.seed);
    let first_disk = random.below(3) as usize;
    let disks = config.namespaces.as_ref().map(|_| Disks::mount(&lab, first_disk)).transpose()?;
    config.setup.iter().try_for_each(|setup| setup(&lab))?;
    arguments.bucket.iter().try_for_each(|url| super::bucket::move_tables_to_bucket(&lab, url))?;
    let users = match bring_up(&lab, &options).await {
        Ok(users) => users,
        Err(error) => {
            lab.stop().await;
            return fail(format!(
                "{}; logs: {}/logs",
                ProbeError::from(error),
                lab.folder.display()
            ));
        }
    };
    Ok(World {
        bucket: arguments.bucket.clone(),
        next_job_at: Cell::new(Instant::now()),
        venue: Venue::of(&lab)?,
        lab,
        users,
        options,
        ready_at: SystemClock.wall(),
        random,
        outages: Default::default(),
        worker_exits: RefCell::default(),
        shim: config.shim.clone(),
        disks,
        undo_actions: RefCell::default(),
    })
}

/// Stops the lab and checks that no process survives. Deletes the lab's folder unless a check of the case failed.
async fn stop(World { lab, disks, .. }: World, keep_folder: bool) -> Result {
    disks.iter().try_for_each(Disks::unmount)?;
    let running = lab.supervisor.status().into_iter();
    let running: Vec<_> =
        running.filter_map(|it| Some((Pid::from_raw(it.pid?)?, it.name))).collect();
    lab.stop().await;
    let alive = running.iter().filter(|(pid, _)| test_kill_process(*pid).is_ok());
    let alive = alive.map(|(_, name)| format!("{name} is still running"));
    check_empty("no process is left behind", alive, format!("{} processes stopped", running.len()));
    if has_case_failed() || keep_folder {
        note(format!("logs: {}/logs", lab.folder.display()));
    } else {
        let _ = fs::remove_dir_all(&lab.folder);
    }
    Ok(())
}

/// Writes limits to `cluster.yaml`. Assumes that `limits:` is the file's last section.
fn apply_limits(lab: &Lab, limits: &[(&str, &str)]) -> Result {
    let mut text = fs::read_to_string(lab.config_file("cluster"))?;
    for (key, value) in limits {
        let others = text.lines().filter(|line| !line.trim_start().starts_with(&format!("{key}:")));
        text = format!("{}\n  {key}: {value}\n", others.collect::<Vec<_>>().join("\n"));
    }
    Ok(fs::write(lab.config_file("cluster"), text)?)
}
