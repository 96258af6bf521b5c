// Package registry has the rules of writing that hold for all kinds: metadata, subresources, finalizers, conflicts, and
// the order of admission. Requests and the server's own controllers both go through it.
package registry

import (
	"cmp"
	"context"
	"errors"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Registry is safe for concurrent use. Its fields do not change once it is used.
type Registry struct {
	*storage.Store
	// Catalog returns the types as of the replica.
	Catalog func(context.Context) (kube.Catalog, error)

	// Admission sees each creation, update and deletion, in this order, and again if the object has changed meanwhile.
	// Who changes New leaves it normalized.
	Mutate, Validate []func(context.Context, *kube.Change) error
	InTransaction    []func(*raftstore.Tx, *kube.Change) error
}

// Get returns an object as the replica has it. Errors: NotFound.
func (r *Registry) Get(ctx context.Context, t *kube.Type, name kube.Name) (*kube.Entry, error) {
	e, err := r.Read(ctx, t.View, name)
	if err != nil || e == nil {
		return nil, cmp.Or(err, errNotFound(t, name))
	}
	return convertOne(ctx, t, e)
}

func errNotFound(t *kube.Type, name kube.Name) error {
	return apierrors.NewNotFound(t.GroupResource(), name.Name)
}

func convertOne(ctx context.Context, t *kube.Type, e *kube.Entry) (*kube.Entry, error) {
	converted, err := t.Convert(ctx, e)
	if err != nil {
		return nil, err
	}
	return converted[0], nil
}

// Create is for the server's own objects. They need no apiVersion and kind.
func (r *Registry) Create(ctx context.Context, t *kube.Type, o *kube.Object) (*kube.Entry, error) {
	o.SetGroupVersionKind(t.GroupVersionKind)
	if _, err := t.Normalize(o); err != nil {
		return nil, err
	}
	return r.Post(ctx, t, o, kube.Options{})
}

// Update is for the server's own changes. edit may run several times. Errors: NotFound, and its own.
func (r *Registry) Update(
	ctx context.Context, t *kube.Type, name kube.Name, opts kube.Options, edit func(*kube.Object) error,
) (*kube.Entry, error) {
	return r.Put(ctx, t, name, opts, func(old *kube.Object) (*kube.Object, error) {
		if old == nil {
			return nil, errNotFound(t, name)
		}
		o := old.DeepCopy()
		err := edit(o)
		if err == nil {
			_, err = t.Normalize(o)
		}
		return o, err
	})
}

const maxNameTries = 8

// Post creates a normalized object, which it takes over. Errors: AlreadyExists.
func (r *Registry) Post(ctx context.Context, t *kube.Type, o *kube.Object, opts kube.Options) (*kube.Entry, error) {
	if o.GetResourceVersion() != "" {
		return nil, apierrors.NewBadRequest("resourceVersion should not be set on objects to be created")
	}

	for try, isNamed := 1, o.GetName() != ""; ; try++ {
		c := &kube.Change{Options: opts, Type: t, Name: kube.NameOf(o), New: o}
		if !isNamed {
			c.New = o.DeepCopy()
		}
		if e, err := r.writeChange(ctx, c, nil); !errors.Is(err, storage.ErrStale) {
			return e, err
		} else if isNamed || try == maxNameTries {
			return nil, apierrors.NewAlreadyExists(t.GroupResource(), c.Name.Name)
		}
	}
}

// Put replaces or creates an object by the normalized one that next returns. That gets nil if there is none, must not
// modify what it gets, and may run several times. Errors: Conflict if its result names another resourceVersion or UID,
// and its own.
func (r *Registry) Put(
	ctx context.Context,
	t *kube.Type,
	name kube.Name,
	opts kube.Options,
	next func(old *kube.Object) (*kube.Object, error),
) (*kube.Entry, error) {
	return r.untilCurrent(ctx, t, name, func(current *kube.Entry) (_ *kube.Entry, err error) {
		c := &kube.Change{Options: opts, Type: t, Name: name, Old: current.Object()}
		c.New, err = next(c.Old)
		if err == nil {
			err = checkPreconditions(c, c.New.GetUID(), c.New.GetResourceVersion())
		}
		if err != nil {
			return nil, err
		}
		return r.writeChange(ctx, c, current)
	})
}

// Delete returns the object's last state, and whether it is gone. It stays while something holds it. Errors: NotFound,
// Conflict.
func (r *Registry) Delete(
	ctx context.Context, t *kube.Type, name kube.Name, opts kube.Options, how metav1.DeleteOptions,
) (_ *kube.Entry, isGone bool, _ error) {
	if errs := metavalidation.ValidateDeleteOptions(&how); len(errs) > 0 {
		return nil, false, apierrors.NewInvalid(schema.GroupKind{Group: metav1.GroupName, Kind: "DeleteOptions"},
			"", errs)
	}

	opts.DryRun = opts.DryRun || len(how.DryRun) > 0
	last, err := r.untilCurrent(ctx, t, name, func(current *kube.Entry) (*kube.Entry, error) {
		if current == nil {
			return nil, errNotFound(t, name)
		}

		c := &kube.Change{
			Options: opts,
			Type:    t,
			Name:    name,
			Old:     current.Object(),
			New:     current.Object(),
			Delete:  &how,
		}

		if p := how.Preconditions; p != nil {
			err := checkPreconditions(c, *cmp.Or(p.UID, new(types.UID)), *cmp.Or(p.ResourceVersion, new(string)))
			if err != nil {
				return nil, err
			}
		}

		if err := r.admitChange(ctx, c); err != nil {
			return nil, err
		}

		e, err := r.commitChange(ctx, c)
		isGone = e == nil
		return cmp.Or(e, current), err
	})

	return last, isGone, err
}

// untilCurrent repeats a write that another has overtaken. Admission may call webhooks, so it cannot be within the
// transaction.
func (r *Registry) untilCurrent(
	ctx context.Context, t *kube.Type, name kube.Name, write func(current *kube.Entry) (*kube.Entry, error),
) (*kube.Entry, error) {
	for {
		if err := r.Sync(ctx); err != nil {
			return nil, err
		}

		current, err := r.Read(ctx, t.View, name)
		if err == nil && current != nil {
			current, err = convertOne(ctx, t, current)
		}
		if err != nil {
			return nil, err
		}

		if e, err := write(current); !errors.Is(err, storage.ErrStale) {
			return e, err
		}
	}
}

func (r *Registry) writeChange(ctx context.Context, c *kube.Change, current *kube.Entry) (*kube.Entry, error) {
	if err := r.admitChange(ctx, c); err != nil {
		return nil, err
	}

	if c.Type.NoEffect != "" {
		c.Warnings.Addf("%s", c.Type.NoEffect)
	}
	if c.Old != nil && !current.Outdated && isUnchanged(c.Old, c.New) {
		return current, nil
	}

	e, err := r.commitChange(ctx, c)
	if e == nil && err == nil { // its last finalizer has gone
		e = kube.EntryOf(c.New, r.Revision())
	}

	return e, err
}

func (r *Registry) admitChange(ctx context.Context, c *kube.Change) error {
	keepOwnMetadata(c)
	for _, mutate := range r.Mutate {
		if err := mutate(ctx, c); err != nil {
			return err
		}
	}

	prepareObject(c)
	if c.Delete == nil {
		if errs := validateObject(ctx, c); len(errs) > 0 {
			return apierrors.NewInvalid(c.Type.GroupKind(), c.Name.Name, errs[:min(len(errs), maxCauses)])
		}
	}

	for _, validate := range r.Validate {
		if err := validate(ctx, c); err != nil {
			return err
		}
	}

	return nil
}

const maxCauses = 100

func (r *Registry) commitChange(ctx context.Context, c *kube.Change) (*kube.Entry, error) {
	t := c.Type
	c.Remove = c.New.GetDeletionTimestamp() != nil && !isHeld(t, c.New) && (c.Delete != nil || isHeld(t, c.Old))
	stored := *c
	if t.ToView != nil {
		objects := []*kube.Object{c.New.DeepCopy()}
		if c.Old != nil {
			objects = append(objects, c.Old.DeepCopy())
		}

		objects, err := t.ToView(ctx, objects)
		if err != nil {
			return nil, err
		}

		stored = kube.Change{
			Options: c.Options,
			Type:    t,
			Name:    c.Name,
			New:     objects[0],
			Old:     append(objects, nil)[1],
			Delete:  c.Delete,
			Remove:  c.Remove,
		}
	}

	e, err := r.Commit(ctx, &stored, func(tx *raftstore.Tx) error {
		for _, admit := range r.InTransaction {
			if err := admit(tx, c); err != nil {
				return err
			}
		}
		return nil
	})

	if errs := kube.FieldErrors(err); len(errs) > 0 {
		err = apierrors.NewInvalid(t.GroupKind(), c.Name.Name, errs[:min(len(errs), maxCauses)])
	}

	if err != nil || e == nil {
		return nil, err
	}

	return convertOne(ctx, t, e)
}
