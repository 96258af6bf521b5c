package cel

import (
	"context"
	"math"

	celgo "github.com/google/cel-go/cel"
	"github.com/google/cel-go/common/types"
	"github.com/google/cel-go/common/types/ref"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/cel/lazy"
	"k8s.io/apiserver/pkg/cel/library"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// activation gives the expressions of a rules.Evaluation their inputs. It makes each input when that is first read.
type activation struct {
	ctx        context.Context // of the one request that it serves
	evaluation *rules.Evaluation
	scope      *scope

	request   map[string]any
	variables *lazy.MapValue
}

func (s *scope) activate(ctx context.Context, e *rules.Evaluation) *activation {
	if e.State == nil {
		e.State = &activation{ctx: ctx, evaluation: e, scope: s}
	}
	return e.State.(*activation)
}

// run takes the cost of a program from the budget.
func (a *activation) run(program celgo.Program) (ref.Val, error) {
	if a.evaluation.Budget < 0 {
		return nil, rules.ErrBudget
	}

	value, details, err := program.ContextEval(a.ctx, a)
	if cost := details.ActualCost(); cost != nil {
		a.evaluation.Budget -= int64(min(*cost, math.MaxInt32))
	}

	return value, err
}

func (a *activation) Parent() celgo.Activation { return nil }

func (a *activation) ResolveName(name string) (_ any, found bool) {
	in := a.evaluation.Input
	switch name {
	case "object":
		return objectOrNull(in.Object), true
	case "oldObject":
		return objectOrNull(in.OldObject), true
	case "params":
		return objectOrNull(in.Params), true
	case "namespaceObject":
		return objectOrNull(in.Namespace), true
	case "request":
		if a.request == nil {
			a.request = in.Request()
		}
		return a.request, true
	case "variables":
		if a.variables == nil {
			a.variables = a.newVariables()
		}
		return a.variables, true
	case "authorizer":
		return library.NewAuthorizerVal(userInfo(in.Access.User), access{in}), true
	case "authorizer.requestResource":
		return library.NewResourceAuthorizerVal(userInfo(in.Access.User), access{in}, access{in}), true
	}

	return nil, false
}

func objectOrNull(members map[string]any) any {
	if members == nil {
		return types.NullValue
	}
	return members
}

func (a *activation) newVariables() *lazy.MapValue {
	values := lazy.NewMapValue(a.scope.variablesType)
	for _, v := range a.scope.variables {
		isBegun := false
		values.Append(v.name, func(*lazy.MapValue) ref.Val {
			if isBegun { // dyn(variables) gets past the checker, and the stack would overflow
				return types.NewErr("variable %q depends on itself", v.name)
			}

			isBegun = true
			return a.evaluateVariable(v)
		})
	}

	return values
}

func (a *activation) evaluateVariable(v variable) ref.Val {
	if v.fault != nil {
		return types.NewErr("composited variable %q fails to compile: %v", v.name, v.fault)
	}

	value, err := a.run(v.program)
	if err != nil {
		return types.NewErr("composited variable %q fails to evaluate: %v", v.name, err)
	}

	return value
}

func userInfo(u kube.User) user.Info {
	return &user.DefaultInfo{Name: u.Name, UID: u.UID, Groups: u.Groups, Extra: u.Extra}
}

// access is the authorizer, and the resource of the request, as Kubernetes' library wants them.
type access struct{ in *rules.Input }

func (a access) GetName() string        { return a.in.Access.Name }
func (a access) GetNamespace() string   { return a.in.Access.Namespace }
func (a access) GetSubresource() string { return a.in.Access.Subresource }

func (a access) GetResource() schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: a.in.Access.Group, Resource: a.in.Access.Resource}
}

func (a access) Authorize(ctx context.Context, asked authorizer.Attributes) (authorizer.Decision, string, error) {
	u := asked.GetUser()
	isAllowed, err := a.in.Allows(ctx, &kube.Request{
		User:        kube.User{Name: u.GetName(), UID: u.GetUID(), Groups: u.GetGroups(), Extra: u.GetExtra()},
		Verb:        asked.GetVerb(),
		Path:        asked.GetPath(),
		Group:       asked.GetAPIGroup(),
		Resource:    asked.GetResource(),
		Subresource: asked.GetSubresource(),
		Namespace:   asked.GetNamespace(),
		Name:        asked.GetName(),
	})
	if !isAllowed {
		return authorizer.DecisionNoOpinion, "", err
	}

	return authorizer.DecisionAllow, "", nil
}
