package policy

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"

	registration "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// program has the compiled expressions of a policy, in the order of its spec. An expression that does not compile is
// there too, and fails when it is evaluated: older versions of the server stored policies unchecked.
type program struct {
	conditions  []rules.Expression
	validations []rules.Expression
	messages    []rules.Expression // for each validation; nil if that has no messageExpression
	annotations []rules.Expression
	mutations   []rules.Expression

	faults field.ErrorList
}

// sourceKey is equal for policies with the same expressions.
type sourceKey [sha256.Size]byte

func (s *policySpec) sourceKey() sourceKey {
	return sha256.Sum256(kube.Encode([]any{
		s.ParamKind != nil, s.MatchConditions, s.Variables, s.Validations, s.AuditAnnotations, s.Mutations,
	}))
}

// maxRemembered bounds what is kept of policies that may be gone.
const maxRemembered = 256

// programs lets the copies of a policy that teams have share their memory and the time to compile them.
type programs struct {
	mu       sync.Mutex
	bySource map[sourceKey]func() *program
}

// compileOnce needs an engine.
func (p *Policies) compileOnce(spec *policySpec) *program {
	return p.programs.find(spec.sourceKey(), func() *program {
		return compile(p.engine.NewScope(rules.Declarations{HasParams: spec.ParamKind != nil}), spec)
	})()
}

func (all *programs) find(key sourceKey, build func() *program) func() *program {
	all.mu.Lock()
	defer all.mu.Unlock()

	if all.bySource[key] == nil {
		if all.bySource == nil || len(all.bySource) == maxRemembered {
			all.bySource = map[sourceKey]func() *program{}
		}
		all.bySource[key] = sync.OnceValue(build)
	}

	return all.bySource[key]
}

func compile(scope rules.Scope, spec *policySpec) *program {
	p := &program{}
	at := func(list string, i int, member string, more ...string) *field.Path {
		return field.NewPath("spec", list).Index(i).Child(member, more...)
	}

	// The conditions come before the variables, which they must not read.
	for i, c := range spec.MatchConditions {
		path := at("matchConditions", i, "expression")
		p.conditions = append(p.conditions, p.compile(scope, path, c.Expression, rules.Bool))
	}

	for i, v := range spec.Variables {
		if err := scope.Declare(v.Name, v.Expression); err != nil {
			p.faults = append(p.faults, field.Invalid(at("variables", i, "expression"), v.Expression, err.Error()))
		}
	}

	p.messages = make([]rules.Expression, len(spec.Validations))
	for i, v := range spec.Validations {
		path := at("validations", i, "expression")
		p.validations = append(p.validations, p.compile(scope, path, v.Expression, rules.Bool))
		if v.MessageExpression != "" {
			p.messages[i] = p.compile(scope, at("validations", i, "messageExpression"), v.MessageExpression, rules.Text)
		}
	}

	for i, a := range spec.AuditAnnotations {
		path := at("auditAnnotations", i, "valueExpression")
		p.annotations = append(p.annotations, p.compile(scope, path, a.ValueExpression, rules.TextOrNull))
	}

	for i, m := range spec.Mutations {
		member, text, want := expressionOf(m)
		p.mutations = append(p.mutations, p.compile(scope, at("mutations", i, member, "expression"), text, want))
	}

	return p
}

// expressionOf returns the member of a mutation that its patchType names, and the expression there.
func expressionOf(m registration.Mutation) (member, text string, _ rules.Result) {
	if m.PatchType == registration.PatchTypeJSONPatch {
		if m.JSONPatch != nil {
			text = m.JSONPatch.Expression
		}
		return "jsonPatch", text, rules.JSONPatch
	}

	if m.ApplyConfiguration != nil {
		text = m.ApplyConfiguration.Expression
	}
	return "applyConfiguration", text, rules.ApplyConfiguration
}

func (p *program) compile(scope rules.Scope, path *field.Path, text string, want rules.Result) rules.Expression {
	compiled, err := scope.Compile(text, want)
	if err == nil {
		return compiled
	}

	p.faults = append(p.faults, field.Invalid(path, text, err.Error()))
	return func(context.Context, *rules.Evaluation) (any, error) {
		return nil, fmt.Errorf("compilation error in %s: %w", path, err)
	}
}
