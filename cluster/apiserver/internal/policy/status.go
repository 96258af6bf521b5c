package policy

import (
	"context"
	"fmt"
	"slices"
	"strings"

	registration "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/openapi"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// maxCheckedTypes is Kubernetes' limit for one policy.
const maxCheckedTypes = 10

// typeChecker writes the status of validating policies. It is not safe for concurrent use.
type typeChecker struct {
	*family
	upToDate map[*kube.Entry]bool // as of the last pass
	faults   map[typedSource]field.ErrorList
}

type typedSource struct {
	source         sourceKey
	object, params *kube.Type // either may be nil
}

// CheckTypes compares the expressions of each new or changed validating policy with the schemas of the kinds that the
// policy names, and writes what does not fit into its status. It runs until ctx ends or something fails, and needs an
// engine.
func (p *Policies) CheckTypes(ctx context.Context) error {
	c := &typeChecker{family: p.validating, faults: map[typedSource]field.ErrorList{}}
	return p.registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		return []*kube.View{c.policies.View}, c.checkChanged(ctx)
	})
}

func (c *typeChecker) checkChanged(ctx context.Context) error {
	entries, err := c.registry.List(ctx, c.policies.View, "")
	if err != nil {
		return fmt.Errorf("listing the %s: %w", c.policies.Plural, err)
	}

	catalog, err := c.registry.Catalog(ctx)
	if err != nil {
		return err
	}

	var due []*kube.Entry
	results := map[*kube.Entry]*registration.TypeChecking{}
	upToDate := make(map[*kube.Entry]bool, len(entries))
	for _, e := range entries {
		if c.upToDate[e] || isChecked(e) {
			upToDate[e] = true
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		due = append(due, e)
		results[e] = c.checkSpec(ctx, catalog, &kube.Typed[withSpec[policySpec]](e).Spec)
	}

	c.upToDate = upToDate
	return registry.ForEach(due, func(e *kube.Entry) error { return c.writeStatus(ctx, e, results[e]) })
}

func isChecked(e *kube.Entry) bool {
	return kube.Typed[registration.ValidatingAdmissionPolicy](e).Status.ObservedGeneration == e.Meta.Generation
}

// writeStatus leaves a policy that has changed meanwhile to the next pass.
func (c *typeChecker) writeStatus(ctx context.Context, e *kube.Entry, result *registration.TypeChecking) error {
	_, err := c.registry.Update(ctx, c.policies, kube.NameOf(e.Meta), kube.Options{Subresource: "status"},
		func(o *kube.Object) error {
			o.SetResourceVersion(e.Meta.ResourceVersion)
			kube.SetField(o, e.Meta.Generation, "status", "observedGeneration")
			kube.SetField(o, kube.From(result).Object, "status", "typeChecking")
			return nil
		})
	if err != nil {
		return fmt.Errorf("writing the status of admission policy %s: %w", e.Meta.Name, err)
	}

	return nil
}

// maxWarnings keeps the status small beside the spec.
const maxWarnings = 50

// checkSpec gives one warning for each expression with faults.
func (c *typeChecker) checkSpec(
	ctx context.Context, catalog kube.Catalog, spec *policySpec,
) *registration.TypeChecking {
	var all []registration.ExpressionWarning
	params, _ := c.findParamKind(ctx, spec.ParamKind) // those of an unknown kind may have any fields
	for _, t := range typesToCheck(catalog, spec.MatchConstraints) {
		for _, fault := range c.findFaults(spec, t, params) {
			text := fmt.Sprintf("%.1000s\n", fault.Detail)
			if t != nil {
				text = t.GroupVersionKind.String() + ": " + text
			}

			i := slices.IndexFunc(all, func(w registration.ExpressionWarning) bool { return w.FieldRef == fault.Field })
			if i >= 0 {
				all[i].Warning += text
			} else if len(all) < maxWarnings {
				all = append(all, registration.ExpressionWarning{FieldRef: fault.Field, Warning: text})
			}
		}
	}

	return &registration.TypeChecking{ExpressionWarnings: all}
}

// typesToCheck returns the types that the rules name without a wildcard. If there are none it returns one nil, so that
// an expression which does not compile at all is still reported.
func typesToCheck(catalog kube.Catalog, m *registration.MatchResources) (found []*kube.Type) {
	if m == nil {
		return []*kube.Type{nil}
	}

	for _, t := range catalog {
		isNamed := slices.ContainsFunc(m.ResourceRules, func(rule registration.NamedRuleWithOperations) bool {
			return slices.Contains(rule.APIGroups, t.Group) && slices.Contains(rule.APIVersions, t.Version) &&
				slices.Contains(rule.Resources, t.Plural)
		})
		if isNamed {
			found = append(found, t)
		}
	}

	if len(found) == 0 {
		return []*kube.Type{nil}
	}

	slices.SortFunc(found, func(a, b *kube.Type) int {
		return strings.Compare(a.GroupVersionKind.String(), b.GroupVersionKind.String())
	})

	return found[:min(len(found), maxCheckedTypes)]
}

func (c *typeChecker) findFaults(spec *policySpec, object, params *kube.Type) field.ErrorList {
	key := typedSource{spec.sourceKey(), object, params}
	if faults, isKnown := c.faults[key]; isKnown {
		return faults
	}

	// A schema that cannot be read permits any value.
	declared := rules.Declarations{HasParams: spec.ParamKind != nil}
	if object != nil {
		declared.Object, _ = openapi.Inline(object)
	}
	if params != nil {
		declared.Params, _ = openapi.Inline(params)
	}

	if len(c.faults) == maxRemembered {
		clear(c.faults)
	}

	c.faults[key] = compile(c.engine.NewScope(declared), spec).faults
	return c.faults[key]
}
