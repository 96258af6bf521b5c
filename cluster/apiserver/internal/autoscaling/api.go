package autoscaling

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

type reference = autoscalingv2.CrossVersionObjectReference

// api is the client of one worker. It remembers what discovery has said, until a call finds nothing.
type api struct {
	client    inprocess.Client
	versions  map[string]schema.GroupVersion // the preferred one, by group
	resources map[schema.GroupVersionKind]resource
}

type resource struct {
	schema.GroupVersionResource
	isNamespaced bool
}

func newAPI(client inprocess.Client) *api {
	return &api{client, map[string]schema.GroupVersion{}, map[schema.GroupVersionKind]resource{}}
}

func (a *api) do(ctx context.Context, call inprocess.Call, into any) error {
	err := a.client.Do(ctx, call, into)
	if apierrors.IsNotFound(err) {
		clear(a.versions)
		clear(a.resources)
	}
	return err
}

func (a *api) findPreferredVersion(ctx context.Context, group string) (schema.GroupVersion, error) {
	if group == "" {
		return schema.GroupVersion{Version: "v1"}, nil
	}
	if version, isKnown := a.versions[group]; isKnown {
		return version, nil
	}

	var described metav1.APIGroup
	err := a.do(ctx, inprocess.Call{Path: []string{"apis", group}}, &described)
	if apierrors.IsNotFound(err) {
		return schema.GroupVersion{}, fmt.Errorf("the API group %s is not registered", group)
	}
	if err != nil {
		return schema.GroupVersion{}, err
	}

	a.versions[group] = schema.GroupVersion{Group: group, Version: described.PreferredVersion.Version}
	return a.versions[group], nil
}

// findResource takes the preferred version if the named one is not served.
func (a *api) findResource(ctx context.Context, ref reference) (resource, error) {
	version, err := schema.ParseGroupVersion(ref.APIVersion)
	if err != nil {
		return resource{}, fmt.Errorf("the apiVersion %.100q is invalid", ref.APIVersion)
	}

	kind := version.WithKind(ref.Kind)
	if r, isKnown := a.resources[kind]; isKnown {
		return r, nil
	}

	var list metav1.APIResourceList
	err = a.do(ctx, inprocess.Call{Path: inprocess.Path(version, "")}, &list)
	if apierrors.IsNotFound(err) || apierrors.IsBadRequest(err) {
		version, err = a.findPreferredVersion(ctx, kind.Group)
		if err == nil {
			err = a.do(ctx, inprocess.Call{Path: inprocess.Path(version, "")}, &list)
		}
	}

	if err != nil {
		return resource{}, err
	}

	for _, listed := range list.APIResources {
		if listed.Kind == kind.Kind && !strings.Contains(listed.Name, "/") {
			a.resources[kind] = resource{version.WithResource(listed.Name), listed.Namespaced}
			return a.resources[kind], nil
		}
	}

	return resource{}, fmt.Errorf("no matches for kind %q in group %q", kind.Kind, kind.Group)
}

// findScale returns the path of a target's subresource. An autoscaler reaches nothing outside its namespace.
func (a *api) findScale(ctx context.Context, namespace string, target reference) ([]string, error) {
	if target.Kind == "ReplicationController" && !keys.IsForeignTarget(target.APIVersion) {
		target.APIVersion = "v1"
	} else if !keys.IsForeignTarget(target.APIVersion) { // a set is found by its kind alone
		target.APIVersion = "apps/v1"
	}

	r, err := a.findResource(ctx, target)
	if err != nil {
		return nil, err
	}
	if !r.isNamespaced {
		return nil, fmt.Errorf("%s are in no namespace", r.GroupResource())
	}

	return inprocess.Path(r.GroupVersion(), namespace, r.Resource, target.Name, "scale"), nil
}

// scale is the subresource of a target.
type scale struct {
	autoscalingv1.Scale
	path []string
}

func (a *api) readScale(ctx context.Context, namespace string, target reference) (*scale, error) {
	path, err := a.findScale(ctx, namespace, target)
	if err != nil {
		return nil, err
	}

	s := &scale{path: path}
	if err := a.do(ctx, inprocess.Call{Path: path}, &s.Scale); err != nil {
		return nil, err
	}

	return s, nil
}

const maxScaleTries = 5

// writeScale tries again after a conflict, as long as the target has the replicas that the decision was made for.
func (a *api) writeScale(ctx context.Context, s *scale, replicas int) error {
	wanted := s.Scale
	wanted.TypeMeta = metav1.TypeMeta{APIVersion: "autoscaling/v1", Kind: "Scale"}
	wanted.Spec.Replicas = int32(replicas)

	for try := 1; ; try++ {
		conflict := a.do(ctx, inprocess.Call{Method: http.MethodPut, Path: s.path, Body: &wanted}, nil)
		if !apierrors.IsConflict(conflict) || try == maxScaleTries {
			return conflict
		}

		var now autoscalingv1.Scale
		if err := a.do(ctx, inprocess.Call{Path: s.path}, &now); err != nil {
			return err
		}
		if now.UID != s.UID || now.Spec != s.Spec {
			return conflict
		}

		wanted.ResourceVersion = now.ResourceVersion
	}
}
