//go:build !linux

package poddir

func mayHaveHeld(_, _ string) bool { return false }
