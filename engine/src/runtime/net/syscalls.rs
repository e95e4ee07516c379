//! The system calls on sockets that socket2 does not offer. None of them blocks.

use std::io::{self, IoSlice};
use std::os::fd::RawFd;

/// Slices that one call can write; the kernel takes no more.
const SLICES_MAX: usize = 1024;
/// From `linux/errqueue.h`.
const SO_EE_ORIGIN_ZEROCOPY: u8 = 5;

/// Sends the front of `slices` and returns its length.
pub(super) fn send(socket: RawFd, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    // SAFETY: without flags the kernel copies the bytes during the call.
    unsafe { send_with_flags(socket, slices, 0) }
}

/// As [`send`].
///
/// # Safety
/// With `MSG_ZEROCOPY` the kernel reads the bytes after the call has returned. They must stay
/// allocated and unchanged until [`next_completion`] has reported this send.
pub(super) unsafe fn send_with_flags(
    socket: RawFd,
    slices: &[IoSlice<'_>],
    flags: libc::c_int,
) -> io::Result<usize> {
    // SAFETY: an all-zero message header is a valid, empty one.
    let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
    // An `IoSlice` has the layout of an iovec, and the kernel only reads what it points to.
    header.msg_iov = slices.as_ptr().cast_mut().cast();
    header.msg_iovlen = slices.len().min(SLICES_MAX);
    let flags = flags | libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    loop {
        // SAFETY: the header names `slices`, which are valid for reading during the call.
        let sent = unsafe { libc::sendmsg(socket, &raw const header, flags) };
        if let Ok(sent) = usize::try_from(sent) {
            return Ok(sent);
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Without this option the kernel ignores `MSG_ZEROCOPY`, and reports no completions.
pub(super) fn allow_zero_copy(socket: RawFd) -> io::Result<()> {
    let on: libc::c_int = 1;
    let (value, length) = ((&raw const on).cast(), size_of_val(&on) as libc::socklen_t);
    // SAFETY: `value` is valid for `length` bytes.
    match unsafe { libc::setsockopt(socket, libc::SOL_SOCKET, libc::SO_ZEROCOPY, value, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The bytes that the peer has acknowledged, plus those received from it.
pub(super) fn transferred_bytes(socket: RawFd) -> io::Result<u64> {
    // The front of `struct tcp_info`, up to `tcpi_bytes_acked` and `tcpi_bytes_received`, which glibc's version lacks.
    let mut info = [0u64; 17];
    let (value, mut length) = (info.as_mut_ptr().cast(), size_of_val(&info) as libc::socklen_t);
    // SAFETY: `value` is valid for writing `length` bytes.
    match unsafe {
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, value, &raw mut length)
    } {
        0 => Ok(info[15] + info[16]),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The control message of an entry of the error queue.
#[repr(C)]
struct ErrorMessage {
    header: libc::cmsghdr,
    error: libc::sock_extended_err,
    _offender: libc::sockaddr_in6,
}

/// The first and last number of the next range of completed zero-copy sends.
pub(super) fn next_completion(socket: RawFd) -> Option<(u32, u32)> {
    loop {
        // SAFETY: both are C structures for which all zeros are valid.
        let (mut header, mut message): (libc::msghdr, ErrorMessage) = unsafe { std::mem::zeroed() };
        header.msg_control = (&raw mut message).cast();
        header.msg_controllen = size_of::<ErrorMessage>();
        // SAFETY: the header names only `message`, which is valid for writing during the call.
        if unsafe { libc::recvmsg(socket, &raw mut header, libc::MSG_ERRQUEUE) } < 0 {
            return None;
        }
        let is_error = matches!(
            (message.header.cmsg_level, message.header.cmsg_type),
            (libc::SOL_IP, libc::IP_RECVERR) | (libc::SOL_IPV6, libc::IPV6_RECVERR)
        );
        if is_error && message.error.ee_origin == SO_EE_ORIGIN_ZEROCOPY {
            return Some((message.error.ee_info, message.error.ee_data));
        }
    }
}

/// Ends both directions after the queued bytes. It has no effect on a broken connection.
pub(super) fn shut_down(socket: RawFd) {
    // SAFETY: plain system call.
    unsafe { libc::shutdown(socket, libc::SHUT_RDWR) };
}

/// Resets the connection and discards the queued bytes. Unlike a close, it leaves the error queue
/// readable.
pub(super) fn reset(socket: RawFd) {
    let none = libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; _] };
    // SAFETY: `none` is valid for its size.
    unsafe { libc::connect(socket, &raw const none, size_of_val(&none) as libc::socklen_t) };
}

/// The soft `RLIMIT_MEMLOCK`, or zero if it cannot be read.
pub(super) fn locked_bytes_max() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a valid place for the answer.
    unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &raw mut limit) };
    limit.rlim_cur
}
