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
	// Neither the store nor, where it was asked, the registry has the image.
	ErrNotFound = errors.New("not found")
	// Many registries also say this of an image that does not exist.
	ErrDenied   = errors.New("access denied")
	ErrPlatform = errors.New("no image for this platform") // see Config.Platform
	// A wrong digest, a path that leaves the root, an unknown format.
	ErrInvalid = errors.New("invalid image")
	// See Config.MaxImageBytes and MaxExpansion; also more than 128 layers.
	ErrTooLarge = errors.New("too large")
	ErrDiskFull = storedir.ErrDiskFull // and removing unused images is not enough
	ErrLocked   = storedir.ErrLocked   // of Open
	ErrVersion  = storedir.ErrVersion  // of Open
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
