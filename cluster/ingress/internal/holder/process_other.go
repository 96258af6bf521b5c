//go:build !linux

package holder

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
)

var errNotLinux = fmt.Errorf("holding a file needs Linux: %w", errors.ErrUnsupported)

// record names no holder.
type record struct{}

func readRecord(string) record { return record{} }

func (record) isAlive() bool               { return false }
func (record) copyFile() (*os.File, error) { return nil, errNotLinux }
func (record) end()                        {}

func startHolder(syscall.Conn, string, time.Duration) (*os.File, error) { return nil, errNotLinux }

func createMemoryFile() (*os.File, error) { return nil, errNotLinux }
