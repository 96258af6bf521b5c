//go:build !linux

package podfiles

func noteOwner(_, _ string) {}

func readOwner(string) string { return "" }
