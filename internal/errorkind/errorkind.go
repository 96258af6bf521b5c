// Package errorkind lets errors.Is work on an error that has come from another process. The sender adds the name of the
// error's kind to the error's text, and the receiver turns both into an error again.
package errorkind

import "errors"

// Kind is an error that a receiver can match, with its name in a protocol. A released name must never change.
type Kind struct {
	Name string
	Err  error
}

// List has the kinds of one protocol. The first kind that fits counts, in both directions.
type List []Kind

// NameOf returns the name of the kind that err matches, or "".
func (l List) NameOf(err error) string {
	for _, kind := range l {
		if errors.Is(err, kind.Err) {
			return kind.Name
		}
	}
	return ""
}

// Find returns the error with a name. It returns nil for an unknown name, such as one of a later release.
func (l List) Find(name string) error {
	for _, kind := range l {
		if kind.Name == name {
			return kind.Err
		}
	}
	return nil
}

// New returns an error that has only the given text, and matches kind. kind may be nil.
func New(text string, kind error) error { return &kindError{text, kind} }

type kindError struct {
	text string
	kind error
}

func (e *kindError) Error() string { return e.text }
func (e *kindError) Unwrap() error { return e.kind }
