//go:build !linux

package podnet

import "net/netip"

// ReadCounters needs Linux.
func (*Network) ReadCounters() []byte { return nil }

// IsInternalLink needs Linux.
func IsInternalLink(string) bool { return false }

// NamePodLink needs Linux.
func NamePodLink([]netip.Addr) string { return "" }
