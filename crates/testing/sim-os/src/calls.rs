//! The functions of the C library that the simulation replaces. The linker prefers a program's own
//! definition of a symbol, so the standard library and all crates call these.
//!
//! They only translate between C and the kernel. Variadic functions are declared with fixed
//! arguments, which Linux passes in the same registers on x86-64 and ARM.

use std::{
    ffi::{CStr, c_int, c_void},
    sync::atomic::{AtomicPtr, Ordering},
};

use crate::kernel::SysResult;

/// Defines functions that run their body on simulated threads, if the condition after `where`
/// holds, and otherwise call the original. A body reaches the original through `unsimulated`.
macro_rules! replace {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty $(where ($when:expr))? $body:block)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($arg: $type),*) -> $result {
            use std::{ffi::c_void, sync::atomic::AtomicPtr};
            type Original = unsafe extern "C" fn($($type),*) -> $result;
            static ORIGINAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
            // SAFETY: the caller keeps the contract of the C function of this name, and the
            // original has this signature. The body uses pointers only as that contract allows.
            unsafe {
                if !($crate::scheduler::is_simulated() $(&& $when)?) {
                    let name = concat!(stringify!($name), "\0").as_bytes();
                    let found = super::original(&ORIGINAL, std::ffi::CStr::from_bytes_with_nul_unchecked(name));
                    return std::mem::transmute::<*mut c_void, Original>(found)($($arg),*);
                }
                $body
            }
        }
    )*};
}

mod files;
mod io;
pub(crate) mod setup;
mod sockets;
mod system;
pub(crate) mod threads;

/// The address of the C library's function of this name.
fn original(cache: &AtomicPtr<c_void>, name: &CStr) -> *mut c_void {
    let mut found = cache.load(Ordering::Relaxed);
    if found.is_null() {
        // SAFETY: the name ends with a zero byte.
        found = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
        assert!(!found.is_null(), "the C library lacks {name:?}");
        cache.store(found, Ordering::Relaxed);
    }
    found
}

/// Sets `errno`, and returns -1.
fn fail<T: From<i8>>(errno: c_int) -> T {
    // SAFETY: the location belongs to this thread.
    unsafe { *libc::__errno_location() = errno };
    T::from(-1)
}

/// The C result of a call that returns nothing.
fn status(result: SysResult<()>) -> c_int {
    result.map_or_else(fail, |()| 0)
}

/// The C result of a call that returns a number of bytes.
fn count(result: SysResult<usize>) -> isize {
    result.map_or_else(fail, usize::cast_signed)
}
