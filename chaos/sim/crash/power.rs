//! Power-cut test on a real file system: ext4 on a loop device is shut down without flushing its journal, which
//! discards all unsynced data, and is then remounted.
//!
//! A child process appends to a log (with real threads), replaces a file, and prints each
//! acknowledgement. The cut is not synchronized with the child's writes.
//!
//! The test needs root, loop devices, mkfs.ext4, and python3 for the ioctl (this workspace has no unsafe code). If one
//! is missing, the test reports it and is skipped.

use crate::invariants::Violation;
use cryptorun_platform::disk::{self, Disk, RealDisk};
use cryptorun_platform::random::{Random, SeededRandom};
use cryptorun_platform::segments::{Owner, SegmentRecord, SegmentedLog, Settings, WriterMode};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

/// The size of the disk image, large enough for several log segments and the file system's metadata.
const IMAGE_BYTES: u64 = 96 << 20;
const SEGMENT_BYTES: u64 = 1 << 20;
/// The maximum number of appends that one sync acknowledges.
const MAX_APPENDS_PER_SYNC: u64 = 8;
/// The power is cut after a random number of acknowledged records, up to this maximum.
const ACKED_MAX: u64 = 2_000;

/// A Python script that issues FS_IOC_SHUTDOWN with NOLOGFLUSH: no further write reaches the device, not even the
/// journal.
const SHUTDOWN_SCRIPT: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

pub enum Outcome {
    Skipped(String),
    Done { cuts: u64, acked: u64, failures: Vec<String> },
}

/// Performs `cuts` power cuts. `program` is the simulator's own executable, whose `power-child` command is the writer.
pub fn run(cuts: u64, seed: u64, program: &Path, scratch: &Path) -> io::Result<Outcome> {
    if let Err(reason) = LoopMount::create(scratch, "probe").and_then(|probe| probe.cut_power()) {
        return Ok(Outcome::Skipped(reason.to_string()));
    }
    let random = SeededRandom::new(seed);
    let (mut all, mut wrong) = (0, Vec::new());
    for cut in 0..cuts {
        let disk = LoopMount::create(scratch, &format!("cut-{cut}"))?;
        let acked = write_until_power_cut(&disk, program, 1 + random.below(ACKED_MAX))?;
        let found = disk.remount(read_back)?;
        all += acked.records;
        match found {
            Err(reason) => wrong.push(format!("cut {cut}: {reason}")),
            Ok(found) if found.records < acked.records || found.file_round < acked.file_round => {
                wrong.push(format!("cut {cut}: {found:?} found, {acked:?} acknowledged"));
            }
            Ok(_) => {}
        }
    }
    Ok(Outcome::Done { cuts, acked: all, failures: wrong })
}

#[derive(Debug, Default)]
struct WriteProgress {
    /// The number of log records, which are numbered from 0.
    records: u64,
    /// The round number stored in the atomically replaced file.
    file_round: u64,
}

fn write_until_power_cut(
    disk: &LoopMount,
    program: &Path,
    until: u64,
) -> io::Result<WriteProgress> {
    let mut child =
        Command::new(program).arg("power-child").arg(&disk.dir).stdout(Stdio::piped()).spawn()?;
    let mut acked = WriteProgress::default();
    let output = child.stdout.take().ok_or_else(|| io::Error::other("the child has no output"))?;
    let mut cut = false;
    for line in BufReader::new(output).lines() {
        let line = line?;
        let Some((what, number)) = line.split_once(' ') else { continue };
        let Ok(number) = number.parse() else { continue };
        match what {
            "records" => acked.records = number,
            _ => acked.file_round = number,
        }
        if acked.records >= until && !cut {
            // Keep reading: acknowledgements from before the cut are still in the pipe.
            disk.cut_power()?;
            cut = true;
        }
    }
    child.wait()?; // The child exits with the I/O error that the cut causes.
    Ok(acked)
}

/// Runs the child process: writes and prints acknowledgements until the disk fails.
pub fn run_child_writer(dir: &Path) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (log, records) = open(dir)?;
        let mut sent = records.len() as u64;
        let mut output_stream = io::stdout();
        for round in 1.. {
            for _ in 0..round % MAX_APPENDS_PER_SYNC {
                log.append(1, |body| encode_record(body, sent), None);
                sent += 1;
            }
            let mut body = Vec::new();
            encode_record(&mut body, sent);
            log.append_durable(1, &body).await?;
            sent += 1;
            writeln!(output_stream, "records {sent}")?;
            if round % 16 == 0 {
                let disk = RealDisk::new(dir);
                disk::replace(&disk, Path::new("file"), round.to_string().as_bytes())?;
                writeln!(output_stream, "file {round}")?;
            }
        }
        Ok(())
    })
}

fn encode_record(body: &mut Vec<u8>, number: u64) {
    body.extend(number.to_le_bytes());
    body.extend(std::iter::repeat_n(number as u8 | 1, (number % 900) as usize));
}

fn open(dir: &Path) -> io::Result<(SegmentedLog, Vec<SegmentRecord>)> {
    let settings = Settings { segment_bytes: SEGMENT_BYTES, ..Settings::new(Owner::new(1, 1)) };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(dir));
    SegmentedLog::open(disk, "log", settings, WriterMode::Thread).map_err(io::Error::other)
}

fn read_back(dir: &Path) -> Result<WriteProgress, Violation> {
    let (log, records) = open(dir).map_err(|error| format!("start refused: {error}"))?;
    let wrong = (0..).zip(&records).find(|(number, record)| {
        let mut body = Vec::new();
        encode_record(&mut body, *number);
        record.body != body
    });
    // The log's threads keep the file system busy until they exit.
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let closed = runtime.map_err(|error| error.to_string())?.block_on(log.close());
    closed.map_err(|error| format!("it does not close: {error}"))?;
    if let Some((number, _)) = wrong {
        return Err(format!("record {number} has other bytes"));
    }
    let file_round = std::fs::read_to_string(dir.join("file")).unwrap_or_default();
    let file_round = match file_round.as_str() {
        "" => 0,
        text => text.parse().map_err(|_| format!("the file holds {text:?}"))?,
    };
    Ok(WriteProgress { records: records.len() as u64, file_round })
}

/// A file system in an image file, which is unmounted and removed on drop.
struct LoopMount {
    image: PathBuf,
    dir: PathBuf,
}

impl LoopMount {
    fn create(scratch: &Path, name: &str) -> io::Result<Self> {
        let (image, dir) = (scratch.join(format!("{name}.img")), scratch.join(name));
        std::fs::create_dir_all(&dir)?;
        std::fs::File::create(&image)?.set_len(IMAGE_BYTES)?;
        let made = Self { image, dir };
        run_command(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&made.image))?;
        made.mount()?;
        Ok(made)
    }

    fn mount(&self) -> io::Result<()> {
        run_command(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.dir))
    }

    fn cut_power(&self) -> io::Result<()> {
        run_command(Command::new("python3").args(["-c", SHUTDOWN_SCRIPT]).arg(&self.dir))
    }

    /// Remounts the file system after a cut, and calls `inspect` with its directory.
    fn remount<T>(&self, inspect: impl FnOnce(&Path) -> T) -> io::Result<T> {
        run_command(Command::new("umount").arg(&self.dir))?;
        self.mount()?;
        Ok(inspect(&self.dir))
    }
}

impl Drop for LoopMount {
    fn drop(&mut self) {
        drop(run_command(Command::new("umount").arg(&self.dir)));
        drop(std::fs::remove_file(&self.image));
        drop(std::fs::remove_dir(&self.dir));
    }
}

fn run_command(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let failed = |reason: String| io::Error::other(format!("{program}: {reason}"));
    let done = command.stdin(Stdio::null()).output().map_err(|error| failed(error.to_string()))?;
    match done.status.success() {
        true => Ok(()),
        false => Err(failed(String::from_utf8_lossy(&done.stderr).trim().to_owned())),
    }
}
