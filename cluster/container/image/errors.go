package image

import (
	"errors"
	"fmt"
	"strings"
	"unicode"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
)

// The errors that a caller can act on. An invalid argument is a *clusterparts.FieldError, and a closed store gives
// clusterparts.ErrClosed.
var (
	// ErrNotFound means that neither the store nor, where it was asked, the registry has the image.
	ErrNotFound = errors.New("not found")
	// ErrDenied means that the registry has refused the credentials. Many registries also answer so for an image that
	// does not exist.
	ErrDenied = errors.New("access denied")
	// ErrRateLimited means that a registry has asked for a pause. The error also has a [*BackoffError].
	ErrRateLimited = errors.New("rate limited")
	// ErrPlatform means that the name has no image for Config.Platform.
	ErrPlatform = errors.New("no image for this platform")
	// ErrInvalid means that an image has a wrong digest, a path that leaves its root, or an unknown format.
	ErrInvalid = errors.New("invalid image")
	// ErrTooLarge means that an image exceeds Config.MaxImageBytes, Config.MaxExpansion or 128 layers.
	ErrTooLarge = errors.New("too large")
	// ErrDiskFull means that an image does not fit on the disk, even after unused images are removed.
	ErrDiskFull = storedir.ErrDiskFull
	// ErrLocked means that Open has found the directory in use.
	ErrLocked = storedir.ErrLocked
	// ErrVersion means that Open has found a directory in a format that this program does not read.
	ErrVersion = storedir.ErrVersion
)

// These end the errors that a setting can mend. They reach operators and the status of pods, so they must be true in
// any program.
const (
	raiseBytes     = "to allow that, raise maxImageBytes in the node's settings"
	raiseExpansion = "to allow that, raise maxExpansion in the node's settings"
	forRegistry    = "for this registry in the node's settings"
)

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, printable(fmt.Sprintf(format, args...)))
}

func tooLargef(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrTooLarge, fmt.Sprintf(format, args...))
}

func fieldError(object, path, reason string) error {
	return &clusterparts.FieldError{Object: object, Path: path, Reason: reason}
}

// isFinal reports whether another attempt would end in the same way.
func isFinal(err error) bool {
	for _, final := range []error{ErrNotFound, ErrDenied, ErrPlatform, ErrInvalid, ErrTooLarge} {
		if errors.Is(err, final) {
			return true
		}
	}
	return storedir.IsDiskFull(err)
}

// printable makes a registry's or an image's text fit for one line of a log or a status.
func printable(text string) string {
	const limit = 400
	if len(text) > limit {
		text = text[:limit/2] + "…" + text[len(text)-limit/2:]
	}

	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}, text)
}
