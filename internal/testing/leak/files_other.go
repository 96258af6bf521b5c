//go:build !linux

package leak

func openFiles() map[string]bool { return nil }
