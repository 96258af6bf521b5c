package nft

import (
	"errors"
	"fmt"
	"syscall"
)

// ErrInUse means that another Conn, in any process, has locked the table.
var ErrInUse = errors.New("nft: the table is in use")

// ErrInterrupted means that the table changed during every attempt to read it.
var ErrInterrupted = errors.New("nft: the table kept changing while it was read")

// Error is an error returned by the kernel. It matches os.ErrPermission if the process lacks CAP_NET_ADMIN in the user
// namespace that owns the network namespace, and errors.ErrUnsupported if the kernel lacks nf_tables or one of its
// modules.
type Error struct {
	Op  string // what was tried: "opening a socket", "applying to clusterparts-proxy"
	At  string // the message that failed, if known
	Err syscall.Errno

	isAtNewRule bool // the message that failed adds a rule
}

func (e *Error) Error() string {
	at := ""
	if e.At != "" {
		at = e.At + ": "
	}
	return fmt.Sprintf("nft: %s: %s%v%s", e.Op, at, e.Err, e.remedyHint())
}

// remedyHint suggests a remedy for errors that have one likely cause.
func (e *Error) remedyHint() string {
	switch {
	case e.Err == syscall.EPERM || e.Err == syscall.EACCES:
		return " (CAP_NET_ADMIN is needed, in the user namespace that owns the network namespace)"
	case e.isMissingModule():
		return " (the kernel lacks one of the modules nft_nat, nft_masq, nft_numgen, nft_hash, nft_fib_inet, " +
			"nft_reject_inet, nft_ct, nft_limit, nft_log, nft_counter)"
	case e.Is(errors.ErrUnsupported):
		return " (the kernel has no nf_tables: load that module)"
	}
	return ""
}

// isMissingModule reports whether the kernel does not know an expression of a rule.
func (e *Error) isMissingModule() bool {
	return e.Err == syscall.ENOENT && e.isAtNewRule
}

// Unwrap returns the errno.
func (e *Error) Unwrap() error { return e.Err }

// Is makes the errors of a kernel without nftables match errors.ErrUnsupported.
func (e *Error) Is(target error) bool {
	return target == errors.ErrUnsupported &&
		(e.Err == syscall.EPROTONOSUPPORT || e.Err == syscall.EAFNOSUPPORT || e.isMissingModule())
}
