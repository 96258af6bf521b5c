package scheduler

import (
	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Validate returns nil, or an error that joins a [*clusterparts.FieldError] for each invalid field.
func (t NodeTerm) Validate() error {
	c := newValidator("NodeTerm")
	c.checkNodeTerm("term", t)
	return c.Err()
}

// Matches reports whether the term selects a node, with the default label of a [Node]. An invalid term selects none.
func (t NodeTerm) Matches(name string, labels clusterparts.Labels) bool {
	m, err := t.compileMatcher()
	return err == nil && m.Matches(name, validation.DefaultHostname(name, labels))
}
