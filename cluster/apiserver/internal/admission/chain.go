// Package admission has what admission policies and webhooks share: the request as they see it, the rules that select
// requests, and the order in which they are asked.
package admission

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	admissionv1 "k8s.io/api/admission/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
)

// Step is one kind of admission, such as all mutating webhooks. An error refuses the request.
type Step func(context.Context, *Request) error

// Chain shows each write that has a user to its steps. The server's own writes have none and pass by, or a webhook that
// is down would keep the server from starting. The fields do not change once the Chain is installed.
type Chain struct {
	Registry *registry.Registry
	// Allows answers the authorizer of expressions.
	Allows func(context.Context, *kube.Request) (bool, error)

	// Mutating steps may call [Shown.Replace] and [Request.Reinvoke].
	Mutating []Step
	// Admit has the last word on the object's contents, and may call [Request.Replace]. It may be nil.
	Admit      Step
	Validating []Step

	namespaces *kube.Type
	builtIn    []func(context.Context, *kube.Change) error // the Registry's mutations before the chain
}

// Controller returns the user under which one of Kubernetes' controllers writes. Policies and webhooks name these users
// to exempt them.
func Controller(name string) kube.User {
	user := authn.AccountUser(metav1.NamespaceSystem, name)
	user.Groups = append(user.Groups, authn.Authenticated)
	return user
}

// IsController reports whether a user is a result of [Controller]. No roles apply to the writes of such a user.
func IsController(user kube.User) bool {
	return user.UID == "" && strings.HasPrefix(user.Name, Controller("").Name)
}

// Install adds the chain to the Registry, after the admission that the Registry has, and to the types.
func (ch *Chain) Install(all kube.Catalog) {
	r := ch.Registry
	ch.namespaces = all.Kind("", "Namespace")
	ch.builtIn = slices.Clone(r.Mutate)

	r.Mutate = append(r.Mutate, ch.forChanges(ch.mutateRequest))
	r.Validate = append(r.Validate, ch.forChanges(ch.validateRequest))

	for _, t := range all {
		for _, sub := range t.Subresources {
			if sub.Posted != nil {
				ch.guardAnswer(t, sub.Posted)
			}
		}
	}
}

func (ch *Chain) forChanges(admit Step) func(context.Context, *kube.Change) error {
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
			chain:     ch,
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
func (ch *Chain) guardAnswer(t, posted *kube.Type) {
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
			chain:     ch,
			posted:    posted,
		}
		if err := ch.admitUnstored(ctx, r); err != nil {
			return nil, err
		}

		return answer(ctx, q, o, opts)
	}
}

// AdmitConnection is for exec, attach, port-forward and proxy.
func (ch *Chain) AdmitConnection(ctx context.Context, q *kube.Request, options *kube.Object) error {
	catalog, err := ch.Registry.Catalog(ctx)
	t := catalog.Find(q.Group, q.Version, q.Resource)
	if t == nil {
		return cmp.Or(err, kube.ErrNoRoute)
	}

	return ch.admitUnstored(ctx, &Request{
		Options:   kube.Options{User: q.User, Subresource: q.Subresource},
		Operation: admissionv1.Connect,
		Type:      t,
		Name:      kube.Name{Namespace: q.Namespace, Name: q.Name},
		New:       options,
		chain:     ch,
	})
}

// admitUnstored is for a request that does not pass the Registry.
func (ch *Chain) admitUnstored(ctx context.Context, r *Request) error {
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	_ = ch.Registry.Sync(brief) // without a majority the replica decides, as it does on roles
	if err := ch.mutateRequest(ctx, r); err != nil {
		return err
	}

	return ch.validateRequest(ctx, r)
}

func (ch *Chain) mutateRequest(ctx context.Context, r *Request) error {
	for _, step := range ch.Mutating {
		if err := step(ctx, r); err != nil {
			return err
		}
	}

	if r.edits > 0 {
		if err := ch.mutateAgain(ctx, r); err != nil {
			return err
		}
	}

	if ch.Admit == nil {
		return nil
	}
	return ch.Admit(ctx, r)
}

// mutateAgain is the second and last round, for an object that the first has changed.
func (ch *Chain) mutateAgain(ctx context.Context, r *Request) error {
	if r.change != nil {
		if err := ch.repeatBuiltIn(ctx, r); err != nil {
			return err
		}
	}

	for _, again := range r.reinvocations { // those that this round adds are left out
		if again.edits == r.edits {
			continue
		}
		if err := again.call(ctx); err != nil {
			return err
		}
	}

	return nil
}

// repeatBuiltIn gives a container that was added its token and its limits too.
func (ch *Chain) repeatBuiltIn(ctx context.Context, r *Request) error {
	var before *kube.Object
	if len(r.reinvocations) > 0 {
		before = r.New.DeepCopy()
	}

	for _, mutate := range ch.builtIn {
		if err := mutate(ctx, r.change); err != nil {
			return err
		}
	}

	r.New = r.change.New
	if before != nil && !reflect.DeepEqual(before, r.New) {
		r.edits++
	}

	return nil
}

func (ch *Chain) validateRequest(ctx context.Context, r *Request) error {
	for _, step := range ch.Validating {
		if err := step(ctx, r); err != nil {
			return err
		}
	}
	return nil
}
