//go:build !unix

package access

// Close does nothing on a system without modes, where a directory is private from its making.
func Close(string, ...User) error { return nil }

// CloseEntry does nothing on a system without modes.
func CloseEntry(string, ...User) error { return nil }
