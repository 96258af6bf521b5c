package webhook

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync"

	admissionv1 "k8s.io/api/admission/v1"
	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Admission shows the requests of clients to the webhooks, and to a function. The server's own writes pass by, or a
// webhook that is down would keep it from starting.
type Admission struct {
	Registry *registry.Registry
	Client   *Client
	Rules    rules.Engine // may be nil
	Logger   *slog.Logger
	// Admit comes after the mutating webhooks, and may call Replace. It may be nil.
	Admit func(context.Context, *Request) error

	namespaces           *kube.View
	mutating, validating func(context.Context) ([]*hook, error)
	ownMutations         []func(context.Context, *kube.Change) error
}

// Request is what is admitted.
type Request struct {
	kube.Options
	Operation admissionv1.Operation
	Type      *kube.Type // of the resource
	Name      kube.Name
	Old, New  *kube.Object // either may be nil

	change *kube.Change // nil for a connection, and for what is only posted
	posted *kube.Type
}

// Install adds it to the Registry, after what that has, and to the types.
func (a *Admission) Install(all kube.Catalog) {
	mutating := all.Kind(admissionregistrationv1.GroupName, "MutatingWebhookConfiguration")
	validating := all.Kind(admissionregistrationv1.GroupName, "ValidatingWebhookConfiguration")
	a.completeType(mutating)
	a.completeType(validating)
	a.mutating = a.followHooks(mutating.View)
	a.validating = a.followHooks(validating.View)
	a.namespaces = all.Kind("", "Namespace").View
	a.ownMutations = a.Registry.Mutate

	a.Registry.Mutate = append(a.Registry.Mutate, forChanges(a.mutateRequest))
	a.Registry.Validate = append(a.Registry.Validate, forChanges(a.validateRequest))
	for _, t := range all {
		for _, sub := range t.Subresources {
			if sub.Posted != nil {
				a.guardAnswer(t, sub.Posted)
			}
		}
	}
}

func forChanges(admit func(context.Context, *Request) error) func(context.Context, *kube.Change) error {
	return func(ctx context.Context, c *kube.Change) error {
		if sub := c.Type.Subresources[c.Subresource]; c.User.Name == "" || sub != nil && sub.Posted != nil {
			return nil // the server's own, or admitted when it was posted
		}

		r := &Request{
			Options:   c.Options,
			Operation: admissionv1.Update,
			Type:      c.Type,
			Name:      c.Name,
			Old:       c.Old,
			New:       c.New,
			change:    c,
		}

		if c.Delete != nil {
			r.Operation, r.New = admissionv1.Delete, nil
		} else if c.Old == nil {
			r.Operation = admissionv1.Create
		}

		return admit(ctx, r)
	}
}

// guardAnswer is for evictions, bindings and tokens.
func (a *Admission) guardAnswer(t, posted *kube.Type) {
	answer := posted.Answer
	posted.Answer = func(
		ctx context.Context, q *kube.Request, o *kube.Object, opts kube.Options,
	) (*kube.Object, error) {
		r := &Request{
			Options:   opts,
			Operation: admissionv1.Create,
			Type:      t,
			Name:      kube.Name{Namespace: q.Namespace, Name: q.Name},
			New:       o,
			posted:    posted,
		}
		if err := a.admitRequest(ctx, r); err != nil {
			return nil, err
		}

		return answer(ctx, q, o, opts)
	}
}

// AdmitConnection is for exec, attach, port-forward and proxy.
func (a *Admission) AdmitConnection(ctx context.Context, q *kube.Request, options *kube.Object) error {
	catalog, err := a.Registry.Catalog(ctx)
	t := catalog.Find(q.Group, q.Version, q.Resource)
	if t == nil {
		return cmp.Or(err, kube.ErrNoRoute)
	}
	return a.admitRequest(ctx, &Request{
		Options:   kube.Options{User: q.User, Subresource: q.Subresource},
		Operation: admissionv1.Connect, Type: t, Name: kube.Name{Namespace: q.Namespace, Name: q.Name}, New: options,
	})
}

func (a *Admission) admitRequest(ctx context.Context, r *Request) error {
	if err := a.mutateRequest(ctx, r); err != nil {
		return err
	}
	return a.validateRequest(ctx, r)
}

// isExempt lets an administrator always remove a webhook.
func (r *Request) isExempt() bool { return r.Type.Group == admissionregistrationv1.GroupName }

func (a *Admission) mutateRequest(ctx context.Context, r *Request) (err error) {
	if !r.isExempt() {
		err = a.askMutating(ctx, r)
	}
	if err != nil || a.Admit == nil {
		return err
	}
	return a.Admit(ctx, r)
}

func (a *Admission) askMutating(ctx context.Context, r *Request) error {
	hooks, err := a.mutating(ctx)
	if err != nil || len(hooks) == 0 {
		return err
	}

	isPatched := false
	left := map[*hook]*kube.Object{} // the object as each hook that may be asked again has left it
	for _, h := range hooks {
		result, err := a.askHook(ctx, h, r, true)
		if err != nil {
			return err
		}
		isPatched = isPatched || result == patched
		if result != skipped && *h.ReinvocationPolicy == admissionregistrationv1.IfNeededReinvocationPolicy {
			left[h] = r.New.DeepCopy()
		}
	}

	if isPatched && r.change != nil { // a container that was added gets its token too
		for _, mutate := range a.ownMutations {
			if err := mutate(ctx, r.change); err != nil {
				return err
			}
		}
		r.New = r.change.New
	}

	for _, h := range hooks {
		if left[h] != nil && !reflect.DeepEqual(left[h], r.New) {
			if _, err := a.askHook(ctx, h, r, true); err != nil {
				return err
			}
		}
	}

	return nil
}

func (a *Admission) validateRequest(ctx context.Context, r *Request) error {
	if r.isExempt() {
		return nil
	}

	hooks, err := a.validating(ctx)
	if err != nil || len(hooks) == 0 {
		return err
	}

	var wg sync.WaitGroup
	errs := make([]error, len(hooks))
	for i, h := range hooks {
		wg.Go(func() {
			errs[i] = retry.CatchPanic(func() error { _, err := a.askHook(ctx, h, r, false); return err })
		})
	}

	wg.Wait()
	return cmp.Or(errs...)
}

// Replace normalizes an object, and makes it the contents of New.
func (r *Request) Replace(o *kube.Object) error {
	if r.Operation == admissionv1.Delete || r.Operation == admissionv1.Connect {
		return fmt.Errorf("a %s cannot be changed", r.Operation)
	}

	t := cmp.Or(r.posted, r.Type)
	o.SetGroupVersionKind(t.GroupVersionKind)

	unknown, err := t.Normalize(o)
	if err != nil {
		return err
	}
	if err := kube.CheckDepth(o.Object); err != nil {
		return err
	}

	for _, path := range unknown {
		r.Warnings.Addf("admission has added the unknown field %q, which is dropped", path)
	}

	r.New.Object = o.Object
	return nil
}
