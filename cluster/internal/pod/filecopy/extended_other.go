//go:build !linux

package filecopy

import (
	"errors"
	"fmt"
)

// ReadExtended finds extended attributes only on Linux.
func ReadExtended(string) map[string]string { return nil }

// WriteExtended sets extended attributes only on Linux.
func WriteExtended(_ string, attributes map[string]string) error {
	if len(attributes) > 0 {
		return fmt.Errorf("extended attributes need Linux: %w", errors.ErrUnsupported)
	}
	return nil
}
