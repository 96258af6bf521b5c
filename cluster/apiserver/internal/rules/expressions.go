package rules

import (
	"context"
	"errors"

	"k8s.io/kube-openapi/pkg/validation/spec"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Declarations say which inputs the expressions of a [Scope] have.
type Declarations struct {
	HasParams bool
	// Object is the type of object and oldObject, and Params is the type of params. nil permits any value.
	Object, Params *spec.Schema
}

// Scope compiles the expressions of one admission policy or webhook. A Scope is not safe for concurrent use. Its
// expressions are, once the last variable is declared.
type Scope interface {
	// Declare adds a variable, which later expressions read as variables.NAME. A variable that does not compile is
	// declared too, and reading it fails.
	Declare(name, text string) error
	Compile(text string, want Result) (Expression, error)
}

// Result is the kind of value that an expression gives.
type Result int

// The results, each with the Go type of its value.
const (
	Bool               Result = iota // bool
	Text                             // string
	TextOrNull                       // string or nil
	ApplyConfiguration               // map[string]any: a part of an object
	JSONPatch                        // []any: the operations, as decoded JSON
)

// Expression is a compiled expression. Its errors include [ErrBudget].
type Expression func(context.Context, *Evaluation) (any, error)

// Input is a request as expressions see it. A nil map is null.
type Input struct {
	Object, OldObject, Params, Namespace map[string]any
	// Request returns the variable of that name. Most expressions do not need it.
	Request func() map[string]any
	// Access has the user of authorizer, and the resource of authorizer.requestResource.
	Access kube.Request
	Allows func(context.Context, *kube.Request) (bool, error)
}

// Evaluation is what some expressions of one [Scope] share: their input, their budget, and the values of the variables.
// An Evaluation is not safe for concurrent use.
type Evaluation struct {
	*Input
	// Budget is the cost that is left. It is negative once it is exceeded.
	Budget int64
	// State belongs to the Engine.
	State any
}

// Kubernetes' budgets of cost: for the match conditions of a policy or a webhook, and for the rest of a policy.
const (
	ConditionBudget = 2_500_000
	PolicyBudget    = 10_000_000
)

// ErrBudget means that the expressions of an [Evaluation] together cost too much.
var ErrBudget = errors.New(
	"validation failed due to running out of cost budget, no further validation rules will be run")

// AllHold evaluates match conditions. A condition that is false outweighs the errors of others.
func AllHold(ctx context.Context, conditions []Expression, in *Input) (_ bool, failure error) {
	if len(conditions) == 0 {
		return true, nil
	}

	e := &Evaluation{Input: in, Budget: ConditionBudget}
	for _, condition := range conditions {
		switch holds, err := condition(ctx, e); {
		case errors.Is(err, ErrBudget):
			return false, err
		case err != nil:
			failure = errors.Join(failure, err)
		case holds == any(false):
			return false, nil
		}
	}

	return failure == nil, failure
}
