package webhook

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	registration "k8s.io/api/admissionregistration/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Admission shows requests to the admission webhooks. Its fields do not change once it is installed.
type Admission struct {
	Store *storage.Store
	// Post is that of a [Client].
	Post   func(ctx context.Context, to Endpoint, timeout time.Duration, review, answer any) error
	Rules  rules.Engine // may be nil
	Logger *slog.Logger
	// SkipsMutating and SkipsValidating mean that such webhooks are stored and not called.
	SkipsMutating, SkipsValidating bool

	mutating, validating func(context.Context) ([]*hook, error)
}

// Install completes the types of configurations, and adds the webhooks to a chain, after the steps that it has.
func (a *Admission) Install(chain *admission.Chain, all kube.Catalog) {
	mutating := all.Kind(registration.GroupName, "MutatingWebhookConfiguration")
	validating := all.Kind(registration.GroupName, "ValidatingWebhookConfiguration")
	a.completeType(mutating)
	a.completeType(validating)

	a.mutating = a.followHooks(mutating.View, true)
	a.validating = a.followHooks(validating.View, false)
	chain.Mutating = append(chain.Mutating, a.mutateRequest)
	chain.Validating = append(chain.Validating, a.validateRequest)
}

// isExempt lets an administrator always remove a webhook.
func isExempt(r *admission.Request) bool { return r.Type.Group == registration.GroupName }

func (a *Admission) mutateRequest(ctx context.Context, r *admission.Request) error {
	if a.SkipsMutating || isExempt(r) {
		return nil
	}

	hooks, err := a.mutating(ctx)
	if err != nil {
		return err
	}

	for _, h := range hooks {
		if err := a.askMutating(ctx, h, r); err != nil {
			return err
		}
	}

	return nil
}

func (a *Admission) askMutating(ctx context.Context, h *hook, r *admission.Request) error {
	version, err := h.matcher.Match(ctx, r)
	if version == nil {
		return err
	}

	wasAsked, err := a.askHook(ctx, h, r, version)
	if wasAsked && *h.ReinvocationPolicy == registration.IfNeededReinvocationPolicy {
		r.Reinvoke(func(ctx context.Context) error { return a.askMutating(ctx, h, r) })
	}

	return err
}

// validateRequest asks all webhooks at once, and returns the refusal of the first in their order.
func (a *Admission) validateRequest(ctx context.Context, r *admission.Request) error {
	if a.SkipsValidating || isExempt(r) {
		return nil
	}

	hooks, err := a.validating(ctx)
	if err != nil || len(hooks) == 0 {
		return err
	}

	var wg sync.WaitGroup
	errs := make([]error, len(hooks))
	for i, h := range hooks {
		version, err := h.matcher.Match(ctx, r)
		if version == nil {
			errs[i] = err
			continue
		}

		wg.Go(func() {
			errs[i] = retry.CatchPanic(func() error { _, err := a.askHook(ctx, h, r, version); return err })
		})
	}

	wg.Wait()
	return cmp.Or(errs...)
}
