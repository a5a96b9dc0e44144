//! A small disk for one node, which can be filled up, slowed down and stopped. It needs mounts of one's own: see
//! [`crate::cluster::network::enter`].

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::cluster::process::bound_to_this_thread;

/// The amount that the neighbour on a slow disk writes at a time, after which it waits for the disk.
const NEIGHBOUR_BLOCK: &str = "bs=4M";

/// Whether the system allows this process to create a disk of its own.
///
/// # Errors
/// The reason why not.
pub fn available() -> Result<(), String> {
    let output = Command::new("losetup").arg("--find").output().map_err(|error| format!("losetup: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Command::new("mkfs.ext4").arg("-V").output().map(drop).map_err(|error| format!("mkfs.ext4: {error}"))
}

/// A mounted disk. Unmounted when dropped, even while files on it are open.
#[derive(Debug)]
pub struct Disk {
    mount_point: PathBuf,
    /// The file that contains the disk, unless it is in memory.
    image: Option<PathBuf>,
    neighbour: Option<Child>,
}

impl Disk {
    /// Mounts a disk in memory at `mount_point`: small and fast.
    ///
    /// # Panics
    /// When it cannot be mounted.
    #[must_use]
    pub fn in_memory(mount_point: &Path, mebibytes: u32) -> Self {
        std::fs::create_dir_all(mount_point).expect("the place can be made");
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"]).arg(mount_point));
        Self { mount_point: mount_point.to_owned(), image: None, neighbour: None }
    }

    /// Mounts a file system of its own, stored in a file beside `mount_point`: syncing it syncs the machine's disk.
    ///
    /// # Panics
    /// When it cannot be made or mounted.
    #[must_use]
    pub fn in_file(mount_point: &Path, mebibytes: u32) -> Self {
        std::fs::create_dir_all(mount_point).expect("the place can be made");
        let image = mount_point.with_extension("disk");
        let file = File::create(&image).expect("the image can be made");
        file.set_len(u64::from(mebibytes) << 20).expect("the image can grow");
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image));
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(mount_point));
        let _ = std::fs::remove_dir(mount_point.join("lost+found"));
        Self { mount_point: mount_point.to_owned(), image: Some(image), neighbour: None }
    }

    /// Fills the disk completely.
    ///
    /// # Panics
    /// When writing fails for another reason.
    pub fn fill(&self) {
        let mut ballast = File::create(self.ballast()).expect("a file can be made");
        for block in [vec![0; 1 << 20], vec![0; 1]] {
            let full = loop {
                if let Err(full) = ballast.write_all(&block) {
                    break full;
                }
            };
            assert_eq!(full.kind(), ErrorKind::StorageFull);
        }
    }

    /// Frees the space that [`fill`](Self::fill) took.
    ///
    /// # Panics
    /// When it was not filled.
    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("it was filled");
    }

    /// Starts a neighbour that writes as fast as it can and waits for the disk each time, so that all other writers
    /// wait long for theirs. It keeps overwriting the same few blocks.
    ///
    /// # Panics
    /// When there is one already, or the program cannot be started.
    pub fn slow_down(&mut self) {
        assert!(self.neighbour.is_none(), "the disk is slow already");
        let again = format!(
            "while dd if=/dev/zero of={} {NEIGHBOUR_BLOCK} count=4 oflag=dsync conv=notrunc; do :; done",
            self.mount_point.join("neighbour").display()
        );
        let mut command = bound_to_this_thread(Path::new("sh"));
        command.args(["-c", &again]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.neighbour = Some(command.spawn().expect("sh runs"));
    }

    /// Stops the neighbour.
    pub fn speed_up(&mut self) {
        if let Some(mut neighbour) = self.neighbour.take() {
            // It may have ended by itself, as on a full disk.
            let _ = neighbour.kill();
            let _ = neighbour.wait();
        }
        let _ = std::fs::remove_file(self.mount_point.join("neighbour"));
    }

    /// Freezes the disk until the result is dropped, like network storage whose network fails: all writers wait. Not
    /// for a disk in memory.
    ///
    /// # Panics
    /// When it cannot be frozen.
    #[must_use]
    pub fn freeze(&self) -> FrozenDisk {
        // It is unfrozen even if either process dies, or the processes that wait for it could not be ended.
        let until_closed = "fsfreeze --freeze \"$0\" && echo && cat; fsfreeze --unfreeze \"$0\"";
        let mut command = Command::new("sh");
        command.args(["-c", until_closed]).arg(&self.mount_point).process_group(0);
        let mut keeper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sh runs");
        let frozen = keeper.stdout.as_mut().expect("a pipe").read_exact(&mut [0]);
        frozen.expect("the disk stands still");
        FrozenDisk(keeper)
    }

    fn ballast(&self) -> PathBuf {
        self.mount_point.join("ballast")
    }
}

/// A frozen disk: see [`Disk::freeze`].
#[derive(Debug)]
pub struct FrozenDisk(Child);

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        // This closes its standard input.
        let _ = self.0.wait();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.speed_up();
        // If this fails, the mount ends with the test's namespace.
        let _ = Command::new("umount").arg("--lazy").arg(&self.mount_point).status();
        if let Some(image) = &self.image {
            let _ = std::fs::remove_file(image);
        }
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
