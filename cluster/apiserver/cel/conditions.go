package cel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	celgo "github.com/google/cel-go/cel"
	limits "k8s.io/apiserver/pkg/apis/cel"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// conditionEnvironment inherits the limit of cost for one expression.
var conditionEnvironment = sync.OnceValues(func() (*celgo.Env, error) {
	return baseEnvironment().NewExpressionsEnv().Extend(
		celgo.Variable("object", celgo.DynType), celgo.Variable("oldObject", celgo.DynType),
		celgo.Variable("request", celgo.DynType))
})

func (engine) CompileConditions(expressions ...string) (rules.Conditions, error) {
	env, err := conditionEnvironment()
	if err != nil {
		return nil, err
	}

	all := make(conditions, len(expressions))
	for i, text := range expressions {
		tree, issues := env.Compile(text)
		if err := issues.Err(); err != nil {
			return nil, fmt.Errorf("compilation failed: %w", err)
		} else if !tree.OutputType().IsAssignableType(celgo.BoolType) {
			return nil, errNoBool
		}

		all[i], err = env.Program(tree, celgo.InterruptCheckFrequency(limits.CheckFrequency))
		if err != nil {
			return nil, err
		}
	}

	return all.evaluate, nil
}

var errNoBool = errors.New("the expression must give a bool")

type conditions []celgo.Program

func (all conditions) evaluate(ctx context.Context, variables map[string]any) (_ bool, failure error) {
	var cost uint64
	for _, program := range all {
		value, details, err := program.ContextEval(ctx, variables)
		cost += *cmp.Or(details.ActualCost(), new(uint64))
		if cost > limits.RuntimeCELCostBudgetMatchConditions {
			return false, errors.New("together they exceed the limit of cost")
		}

		if err != nil {
			failure = err
		} else if holds, isBool := value.Value().(bool); !isBool {
			failure = errNoBool
		} else if !holds {
			return false, nil
		}
	}

	return failure == nil, failure
}
