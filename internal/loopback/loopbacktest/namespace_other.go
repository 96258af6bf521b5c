//go:build !linux

package loopbacktest

import "testing"

func runInNamespace(t *testing.T, _ func(*testing.T)) {
	t.Skip("this machine lacks network namespaces, in which a test can remove loopback addresses")
}
