//! Returns the heap's free memory to the system.

/// The kind of the event with which agents say that their states have shrunk.
pub(crate) const SHRUNK: &str = "shrunk";

/// By itself, glibc returns only the end of a heap, so one live allocation keeps all that was freed
/// below it. Other allocators need no help.
pub(crate) fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: this is the signature in malloc.h. Any thread may call it with any argument.
        #[expect(unsafe_code, reason = "neither std nor rustix has this function")]
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
