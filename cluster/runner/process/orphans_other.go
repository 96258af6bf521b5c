//go:build !linux

package process

func killOrphans(_, _ string) []string { return nil }
