//! Files and directories.

use std::{
    ffi::{CStr, CString, OsStr, c_char, c_int, c_uint},
    fs::File,
    mem,
    os::{
        fd::{FromRawFd, IntoRawFd},
        unix::{ffi::OsStrExt, fs::FileExt},
    },
    path::Path,
    ptr, slice,
};

use libc::{DIR, dirent64, mode_t};
use rustix::fs::{MemfdFlags, memfd_create};

use super::{count, fail, status};
use crate::{
    descriptors::Fd,
    disk::{ROOT, errno},
    kernel::{self, Kernel, SysResult},
    scheduler::{self, unsimulated},
};

const BLOCK_BYTES: u64 = 4096;

/// Whether this is a file that a simulated process has opened.
pub(super) fn is_file(fd: Fd) -> bool {
    kernel::with(|kernel| kernel.files.open.contains_key(&fd))
}

fn as_path(path: &CStr) -> &Path {
    Path::new(OsStr::from_bytes(path.to_bytes()))
}

fn describes_machine(path: &CStr) -> bool {
    let path = as_path(path);
    (path.starts_with("/proc") || path.starts_with("/sys")) && !path.starts_with(ROOT)
}

fn open_system_file(kernel: &Kernel, path: &CStr) -> SysResult<Fd> {
    let text = kernel.system_file(path.to_bytes()).ok_or(libc::ENOENT)?;
    let file =
        File::from(memfd_create(c"proc", MemfdFlags::CLOEXEC).map_err(|e| e.raw_os_error())?);
    file.write_all_at(text.as_bytes(), 0).map_err(errno)?;
    Ok(file.into_raw_fd())
}

fn last_errno() -> c_int {
    errno(std::io::Error::last_os_error())
}

replace! {
    fn open64(name: *const c_char, flags: c_int, mode: mode_t) -> Fd {
        let path = CStr::from_ptr(name);
        let opened = kernel::with(|kernel| {
            if describes_machine(path) {
                return open_system_file(kernel, path);
            }
            let path = as_path(path);
            let is_new = flags & libc::O_TRUNC != 0 || (flags & libc::O_CREAT != 0 && !path.exists());
            // Nothing needs to reach the real disk, and a write first reads what it replaces.
            let mut real_flags = flags & !(libc::O_DIRECT | libc::O_SYNC);
            if flags & libc::O_ACCMODE == libc::O_WRONLY {
                real_flags ^= libc::O_WRONLY | libc::O_RDWR;
            }
            let file = match open64(name, real_flags, mode) {
                -1 => return Err(last_errno()),
                fd => File::from_raw_fd(fd),
            };
            if is_new {
                kernel.note_created(path)?;
            }
            kernel.adopt(file, flags)
        });
        opened.unwrap_or_else(fail)
    }

    fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
        status(kernel::with(|kernel| match mkdir(path, mode) {
            0 => kernel.note_created(as_path(CStr::from_ptr(path))),
            _ => Err(last_errno()),
        }))
    }

    fn pwrite64(fd: Fd, buffer: *const u8, len: usize, offset: u64) -> isize where (is_file(fd)) {
        let bytes = slice::from_raw_parts(buffer, len);
        count(kernel::with(|kernel| kernel.write_file(fd, bytes, Some(offset))))
    }

    fn ftruncate64(fd: Fd, len: u64) -> c_int where (is_file(fd)) {
        status(kernel::with(|kernel| kernel.resize_file(fd, len, false)))
    }

    fn fallocate64(fd: Fd, mode: c_int, offset: u64, len: u64) -> c_int where (mode == 0 && is_file(fd)) {
        status(kernel::with(|kernel| kernel.resize_file(fd, offset + len, true)))
    }

    fn fsync(fd: Fd) -> c_int {
        scheduler::sleep(kernel::with(Kernel::sync_time));
        status(kernel::with(|kernel| kernel.sync_file(fd)))
    }

    fn fdatasync(fd: Fd) -> c_int {
        fsync(fd)
    }

    fn statx(dir: Fd, path: *const c_char, flags: c_int, mask: c_uint, out: *mut libc::statx) -> c_int {
        status(kernel::with(|kernel| {
            if statx(dir, path, flags, mask, out) != 0 {
                return Err(last_errno());
            }
            let out = &mut *out;
            let inode = kernel.inode(out.stx_ino);
            out.stx_ino = inode.number;
            for time in [&mut out.stx_atime, &mut out.stx_btime, &mut out.stx_ctime, &mut out.stx_mtime] {
                time.tv_sec = inode.modified.as_secs().cast_signed();
                time.tv_nsec = inode.modified.subsec_nanos();
            }
            Ok(())
        }))
    }

    fn statvfs64(path: *const c_char, out: *mut libc::statvfs64) -> c_int {
        if unsimulated(|| statvfs64(path, out)) != 0 {
            return -1;
        }
        let out = &mut *out;
        let (size, free) = kernel::with(|kernel| kernel.disk_space());
        out.f_bsize = BLOCK_BYTES;
        out.f_frsize = BLOCK_BYTES;
        out.f_blocks = size / BLOCK_BYTES;
        out.f_bfree = free / BLOCK_BYTES;
        out.f_bavail = out.f_bfree;
        0
    }

    // Keeps the real name of the run's folder out of the simulation.
    fn realpath(path: *const c_char, buffer: *mut c_char) -> *mut c_char where (buffer.is_null()) {
        kernel::with(|kernel| {
            let real = realpath(path, buffer);
            let root = kernel.root.as_os_str().as_bytes();
            if !real.is_null() && let Some(rest) = CStr::from_ptr(real).to_bytes().strip_prefix(root) {
                let shown = CString::from_vec_unchecked([ROOT.as_bytes(), rest].concat());
                libc::free(real.cast());
                return libc::strdup(shown.as_ptr());
            }
            real
        })
    }

    fn opendir(path: *const c_char) -> *mut DIR where (describes_machine(CStr::from_ptr(path))) {
        fail::<c_int>(libc::ENOENT);
        ptr::null_mut()
    }

    // Sorted, because the real order depends on the file system.
    fn readdir64(dir: *mut DIR) -> *mut dirent64 {
        kernel::with(|kernel| {
            let (entries, read) = kernel.files.listings.entry(dir.addr()).or_insert_with(|| {
                let mut entries = Vec::new();
                while let Some(real) = ptr::NonNull::new(readdir64(dir)) {
                    // A real entry ends after its name.
                    let (real, mut entry) = (real.as_ptr(), mem::zeroed::<dirent64>());
                    entry.d_ino = (*real).d_ino;
                    entry.d_type = (*real).d_type;
                    libc::strcpy(entry.d_name.as_mut_ptr(), (&raw const (*real).d_name).cast());
                    entries.push(entry);
                }
                entries.sort_by(|a, b| a.d_name.iter().cmp(&b.d_name));
                (entries, 0)
            });
            *read += 1;
            entries.get_mut(*read - 1).map_or(ptr::null_mut(), ptr::from_mut)
        })
    }

    fn closedir(dir: *mut DIR) -> c_int {
        kernel::with(|kernel| {
            kernel.files.listings.remove(&dir.addr());
            closedir(dir)
        })
    }
}
