package apiserver

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/webhook"
)

// Rules evaluates expressions in CEL. Package cel has the only value besides the zero one, which evaluates none.
type Rules rules.Handle

// Admission is an authorized request, as Config.Admit sees it. It is valid only during that call.
type Admission struct {
	User User
	// Operation is CREATE, UPDATE (also for a patch), DELETE or CONNECT (exec, attach, port-forward and proxy).
	Operation string
	// Group, Resource and Subresource are as in a role: "apps", "deployments", "scale".
	Group, Resource, Subresource string
	// Name is empty if it is yet to be generated.
	Namespace, Name string
	DryRun          bool

	// Object is decoded JSON, with whole numbers as int64. It has its defaults, and is not validated yet. For a CREATE
	// or an UPDATE, Admit may change it to anything that encodes as JSON. For "status" and "scale" it is the whole
	// object, for a CONNECT its options, and for a DELETE nil.
	Object map[string]any
	// Old is the stored object of an UPDATE or a DELETE, and otherwise nil.
	Old map[string]any
	// Warnings that Admit appends go to the client, except for a CONNECT.
	Warnings []string
}

func (w *wiring) callAdmit(ctx context.Context, r *webhook.Request) error {
	a := &Admission{
		User: User{
			Name:   r.User.Name,
			UID:    r.User.UID,
			Groups: slices.Clone(r.User.Groups),
			Extra:  maps.Clone(r.User.Extra),
		},
		Operation:   string(r.Operation),
		Group:       r.Type.Group,
		Resource:    r.Type.Plural,
		Subresource: r.Subresource,
		Namespace:   r.Name.Namespace,
		Name:        r.Name.Name,
		DryRun:      r.DryRun,
		Object:      copyMembers(r.New),
		Old:         copyMembers(r.Old),
	}

	err := w.cfg.Admit(ctx, a)
	for _, text := range a.Warnings {
		r.Warnings.Addf("%s", text)
	}

	switch errs := kube.FieldErrors(err); {
	case len(errs) > 0:
		return apierrors.NewInvalid(r.Type.GroupKind(), r.Name.Name, errs)
	case err != nil:
		return apierrors.NewForbidden(r.Type.GroupResource(), r.Name.Name, err)
	case reflect.DeepEqual(a.Object, cmp.Or(r.New, &kube.Object{}).Object):
		return nil
	}

	data, unencodable := json.Marshal(a.Object)
	changed, err := kube.Decode(data)
	if err = cmp.Or(unencodable, err); err == nil {
		err = r.Replace(changed)
	}

	if err != nil {
		return fmt.Errorf("apiserver: taking the object from Config.Admit: %w", err)
	}

	return nil
}

func copyMembers(o *kube.Object) map[string]any {
	if o == nil {
		return nil
	}
	return o.DeepCopy().Object
}
