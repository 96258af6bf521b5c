// Package rules is what the server needs of package cel, which it must not link.
package rules

import (
	"context"

	structural "k8s.io/apiextensions-apiserver/pkg/apiserver/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Engine compiles expressions. It and its results are safe for concurrent use.
type Engine interface {
	// CheckSchema reports the rules of a structural schema that do not compile, or may cost too much.
	CheckSchema(s *structural.Structural, path *field.Path) field.ErrorList
	CompileSchema(s *structural.Structural) Validator
	// NewScope begins the expressions of one admission policy or webhook.
	NewScope(Declarations) Scope
}

// Validator applies the rules of a schema.
type Validator func(context.Context, *kube.Change) field.ErrorList

// Handle carries an Engine through the exported API, without making its methods part of that.
type Handle struct{ engine Engine }

// Wrap is the inverse of [Unwrap].
func Wrap(e Engine) Handle { return Handle{e} }

// Unwrap returns nil for the zero Handle.
func Unwrap(h Handle) Engine { return h.engine }
