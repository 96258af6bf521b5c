package platform

import (
	"errors"
	"slices"
	"syscall"
)

// matches reports whether err wraps one of the errnos, or a code that this system returns in its place.
func matches(err error, errnos ...syscall.Errno) bool {
	isWrapped := func(code syscall.Errno) bool { return errors.Is(err, code) }

	return err != nil && slices.ContainsFunc(errnos, func(errno syscall.Errno) bool {
		return isWrapped(errno) || slices.ContainsFunc(nativeCodes(errno), isWrapped)
	})
}

// IsAddrInUse reports whether a bind has failed because another socket has the address.
func IsAddrInUse(err error) bool { return matches(err, syscall.EADDRINUSE) }

// IsAddrNotAvailable reports whether the machine lacks a local address, or the whole family of the address.
func IsAddrNotAvailable(err error) bool {
	return matches(err, syscall.EADDRNOTAVAIL, syscall.EAFNOSUPPORT)
}

// IsConnRefused reports whether the other machine has responded that nothing listens on a port. Windows reports that of
// another machine only after it has repeated its attempt, in about 2 s.
func IsConnRefused(err error) bool { return matches(err, syscall.ECONNREFUSED) }

// IsConnReset reports whether the peer, or a firewall on the way, has aborted a connection.
func IsConnReset(err error) bool { return matches(err, syscall.ECONNRESET) }

// IsConnTimedOut reports whether the kernel has given up on a silent peer. A deadline of the caller does not count.
func IsConnTimedOut(err error) bool { return matches(err, syscall.ETIMEDOUT) }

// IsHostUnreachable reports whether a machine is missing from its network. macOS and the BSDs remember that for a
// while, and then say that the host is down.
func IsHostUnreachable(err error) bool { return matches(err, syscall.EHOSTUNREACH, syscall.EHOSTDOWN) }

// IsNetUnreachable reports whether there is no route to an address.
func IsNetUnreachable(err error) bool { return matches(err, syscall.ENETUNREACH) }

// IsBadSource reports whether a socket cannot reach its peer from the local address that it has or has asked for.
func IsBadSource(err error) bool { return matches(err, syscall.EADDRNOTAVAIL, syscall.EINVAL) }

// IsOutOfSockets reports whether a dial has failed because this machine has no descriptor, buffer or port left.
func IsOutOfSockets(err error) bool {
	return matches(err, syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.EADDRNOTAVAIL, syscall.EADDRINUSE)
}

// IsDatagramTooLong reports whether one datagram was lost for its length. The socket is still usable. By default macOS
// sends none above 9,216 bytes.
func IsDatagramTooLong(err error) bool { return matches(err, syscall.EMSGSIZE) }

// IsDiskFull reports whether a file system, or the user's quota on it, has no space left.
func IsDiskFull(err error) bool { return matches(err, syscall.ENOSPC, syscall.EDQUOT) }

// DiskFailure returns the system's bare error if err shows that a device or its file system has given up, and otherwise
// nil. A full disk has not failed.
func DiskFailure(err error) error {
	if !matches(err, syscall.EROFS, syscall.EIO, syscall.ENXIO, syscall.ENODEV, syscall.ESTALE) {
		return nil
	}

	errno, _ := errors.AsType[syscall.Errno](err)
	return errno
}

// IsFileInUse reports whether a call on a file has changed nothing because another program has the file open. That
// happens on Windows, and on its shares when other systems mount them. Windows says "access denied" for some of these
// cases, so there the class includes a lack of rights.
func IsFileInUse(err error) bool { return matches(err, syscall.EBUSY) }

// IsReadOnly reports whether a file system accepts no writes.
func IsReadOnly(err error) bool { return matches(err, syscall.EROFS) }

// IsOverLimit reports whether a call on a file needs more than there is: space, memory, links or size of a file.
func IsOverLimit(err error) bool {
	return IsDiskFull(err) || matches(err, syscall.EFBIG, syscall.EMLINK, syscall.ENOMEM)
}

// IsNotDir reports whether a path leads through a file. Windows does not tell that from a missing directory.
func IsNotDir(err error) bool { return matches(err, syscall.ENOTDIR) }

// IsCrossDevice reports whether a rename has failed because the two paths are on different file systems.
func IsCrossDevice(err error) bool { return matches(err, syscall.EXDEV) }

// IsBadPath reports whether a path does not suit a call, as by its length or by the type of its file.
func IsBadPath(err error) bool {
	return matches(err,
		syscall.ENOTDIR, syscall.EISDIR, syscall.ELOOP, syscall.ENAMETOOLONG, syscall.EXDEV, syscall.EINVAL)
}
