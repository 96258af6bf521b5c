//go:build !linux

package crilog

import "errors"

func exchangeFiles(_, _ string) error { return errors.ErrUnsupported }
