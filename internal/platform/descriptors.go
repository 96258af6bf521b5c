package platform

import (
	"sync/atomic"
	"syscall"
)

// IsOutOfDescriptors reports whether the process or the system can open no further file.
func IsOutOfDescriptors(err error) bool { return matches(err, syscall.EMFILE, syscall.ENFILE) }

// Clients counts the connections of clients to all stores of the process and to their APIs, since those share the
// process's file descriptors.
var Clients atomic.Int64

// ClientDescriptors returns the limit of Clients. A quarter of the file descriptors and a few more remain for files,
// peers and the rest of the program.
func ClientDescriptors() int {
	limit := DescriptorLimit()
	return max(limit-limit/4-64, limit/4)
}
