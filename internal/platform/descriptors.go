package platform

import "syscall"

// IsOutOfDescriptors reports whether the process or the system can open no further file.
func IsOutOfDescriptors(err error) bool { return matches(err, syscall.EMFILE, syscall.ENFILE) }

// ClientDescriptors returns how many of the process's file descriptors a server may spend on clients. A quarter and a
// few more remain for files, peers and the rest of the program.
func ClientDescriptors() int {
	limit := DescriptorLimit()
	return max(limit-limit/4-64, limit/4)
}
