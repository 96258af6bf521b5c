package cel

import (
	"context"
	"fmt"
	"slices"
	"sync"

	celgo "github.com/google/cel-go/cel"
	"github.com/google/cel-go/common/types"
	"k8s.io/apimachinery/pkg/util/version"
	limits "k8s.io/apiserver/pkg/apis/cel"
	declared "k8s.io/apiserver/pkg/cel"
	"k8s.io/apiserver/pkg/cel/common"
	"k8s.io/apiserver/pkg/cel/environment"
	"k8s.io/apiserver/pkg/cel/library"
	"k8s.io/apiserver/pkg/cel/mutation"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// scope is a rules.Scope.
type scope struct {
	// environment inherits the libraries, and the limit of cost for one expression. It is unset after a failure.
	environment *environment.EnvSet
	failure     error

	variablesType *declared.DeclType // nil until a variable is declared
	variables     []variable
}

type variable struct {
	name    string
	program celgo.Program
	fault   error // why there is no program
}

func (engine) NewScope(d rules.Declarations) rules.Scope {
	s := &scope{}
	switch d {
	case rules.Declarations{}:
		s.environment, s.failure = untypedEnvironment()
	case rules.Declarations{HasParams: true}:
		s.environment, s.failure = untypedEnvironmentWithParams()
	default:
		s.environment, s.failure = newEnvironment(d)
	}

	return s
}

var (
	untypedEnvironment = sync.OnceValues(func() (*environment.EnvSet, error) {
		return newEnvironment(rules.Declarations{})
	})
	untypedEnvironmentWithParams = sync.OnceValues(func() (*environment.EnvSet, error) {
		return newEnvironment(rules.Declarations{HasParams: true})
	})
)

func newEnvironment(d rules.Declarations) (*environment.EnvSet, error) {
	object := typeOfSchema(d.Object).MaybeAssignTypeName("kubernetes.Object")
	inputs := map[string]*declared.DeclType{
		"object":          object,
		"oldObject":       object,
		"request":         requestType(),
		"namespaceObject": namespaceType(),
	}
	if d.HasParams {
		inputs["params"] = typeOfSchema(d.Params).MaybeAssignTypeName("kubernetes.Params")
	}

	withInputs, err := declareInputs(baseEnvironment(), inputs)
	if err != nil {
		return nil, err
	}

	return withInputs.Extend(environment.VersionedOptions{
		IntroducedVersion: version.MajorMinor(1, 0),
		EnvOptions: []celgo.EnvOption{
			celgo.Variable("authorizer", library.AuthorizerType),
			celgo.Variable("authorizer.requestResource", library.ResourceCheckType),
			common.ResolverEnvOption(&mutation.DynamicTypeResolver{}), // Object{...} and JSONPatch{...}
			library.JSONPatch(),
		},
	})
}

func declareInputs(base *environment.EnvSet, inputs map[string]*declared.DeclType) (*environment.EnvSet, error) {
	options := environment.VersionedOptions{IntroducedVersion: version.MajorMinor(1, 0)}
	for name, t := range inputs {
		options.EnvOptions = append(options.EnvOptions, celgo.Variable(name, t.CelType()))
		if t != declared.DynType && !slices.Contains(options.DeclTypes, t) {
			options.DeclTypes = append(options.DeclTypes, t)
		}
	}

	return base.Extend(options)
}

func (s *scope) Declare(name, text string) error {
	if s.variablesType == nil && s.failure == nil {
		s.variablesType = declared.NewObjectType("kubernetes.variables", map[string]*declared.DeclField{})
		s.environment, s.failure = declareInputs(s.environment,
			map[string]*declared.DeclType{"variables": s.variablesType})
	}

	program, output, err := s.compileProgram(text)
	if s.failure == nil {
		s.variablesType.Fields[name] = declared.NewDeclField(name, typeOfVariable(output), true, nil, nil)
	}

	s.variables = append(s.variables, variable{name, program, err})
	return err
}

// resultTypes are what the checker must find, unless it finds dyn.
var resultTypes = map[rules.Result][]*types.Type{
	rules.Bool:               {types.BoolType},
	rules.Text:               {types.StringType},
	rules.TextOrNull:         {types.StringType, types.NullType},
	rules.ApplyConfiguration: {types.NewObjectType(mutation.ObjectTypeName)},
	rules.JSONPatch:          {types.NewListType(types.NewObjectType(mutation.JSONPatchTypeName))},
}

func (s *scope) Compile(text string, want rules.Result) (rules.Expression, error) {
	program, output, err := s.compileProgram(text)
	if err != nil {
		return nil, err
	}

	if !slices.ContainsFunc(resultTypes[want], output.IsAssignableType) {
		return nil, errWrongType(want, output.String())
	}

	return func(ctx context.Context, e *rules.Evaluation) (result any, _ error) {
		value, err := s.activate(ctx, e).run(program)
		if e.Budget < 0 {
			return nil, rules.ErrBudget
		}
		if err == nil {
			result, err = resultOf(value, want)
		}
		if err != nil {
			return nil, fmt.Errorf("expression '%s' resulted in error: %w", text, err)
		}

		return result, nil
	}, nil
}

func errWrongType(want rules.Result, got string) error {
	return fmt.Errorf("must evaluate to %v but got %s", resultTypes[want][0], got)
}

// compileProgram returns dyn with an error.
func (s *scope) compileProgram(text string) (_ celgo.Program, output *types.Type, _ error) {
	if s.failure != nil {
		return nil, types.DynType, fmt.Errorf("preparing the environment of CEL: %w", s.failure)
	}

	env := s.environment.StoredExpressionsEnv()
	tree, issues := env.Compile(text)
	if err := issues.Err(); err != nil {
		return nil, types.DynType, fmt.Errorf("compilation failed: %w", err)
	}

	program, err := env.Program(tree, celgo.InterruptCheckFrequency(limits.CheckFrequency))
	if err != nil {
		return nil, types.DynType, fmt.Errorf("compilation failed: %w", err)
	}

	return program, tree.OutputType(), nil
}
