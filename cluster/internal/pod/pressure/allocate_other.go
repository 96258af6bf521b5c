//go:build !linux

package pressure

func allocateFile(string, int64) {}
