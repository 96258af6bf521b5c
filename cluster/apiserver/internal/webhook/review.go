package webhook

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	jsonpatch "github.com/evanphx/json-patch/v5"
	admissionv1 "k8s.io/api/admission/v1"
	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	authenticationv1 "k8s.io/api/authentication/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

type outcome int

const (
	skipped outcome = iota
	allowed
	patched
)

const (
	maxPatchOperations = 10_000
	maxCopiedBytes     = 3 << 20
)

// askHook modifies the request only if isMutating.
func (a *Admission) askHook(ctx context.Context, h *hook, r *Request, isMutating bool) (outcome, error) {
	t, err := a.matchRequest(ctx, h, r)
	if t == nil {
		return skipped, err
	}

	review, err := r.newReview(ctx, t)
	if err != nil {
		return skipped, err
	}

	if isMet, err := h.meetsConditions(ctx, review); err != nil {
		return skipped, a.applyFailurePolicy(ctx, h, r, fmt.Errorf("matchConditions: %w", err))
	} else if !isMet {
		return skipped, nil
	}

	answer, err := a.postReview(ctx, h, review, isMutating)
	if err != nil {
		return allowed, a.applyFailurePolicy(ctx, h, r, err)
	}

	for _, text := range answer.Warnings {
		r.Warnings.Addf("%s", text)
	}

	if !answer.Allowed {
		return skipped, denialOf(h, *cmp.Or(answer.Result, &metav1.Status{}))
	}
	if len(answer.Patch) == 0 {
		return allowed, nil
	}

	o, err := applyPatch(review.Object.Raw, answer.Patch)
	if err == nil && o == nil {
		return allowed, nil
	}
	if err == nil {
		err = r.takeShown(ctx, t, o)
	}

	if err != nil {
		reason, _, _ := strings.Cut(err.Error(), "\n")
		return skipped, apierrors.NewInternalError(fmt.Errorf("the patch of webhook %q does not apply: %.1000s",
			h.Name, reason))
	}

	return patched, nil
}

func (a *Admission) applyFailurePolicy(ctx context.Context, h *hook, r *Request, err error) error {
	if *h.FailurePolicy != admissionregistrationv1.Ignore || ctx.Err() != nil {
		// Installers retry on these words.
		return apierrors.NewInternalError(fmt.Errorf("failed calling webhook %q: %w", h.Name, err))
	}
	r.Warnings.Addf("webhook %q has failed, and is ignored", h.Name)
	a.Logger.Warn("a webhook has failed, and is ignored", "webhook", h.Name, "error", err)
	return nil
}

func denialOf(h *hook, status metav1.Status) error {
	if status.Code < http.StatusBadRequest || status.Code > 599 {
		status.Code = http.StatusBadRequest
	}
	status.Status = metav1.StatusFailure
	status.Message = fmt.Sprintf("admission webhook %q denied the request: %.16000s",
		h.Name, cmp.Or(status.Message, string(status.Reason), "it gives no reason"))
	return &apierrors.StatusError{ErrStatus: status}
}

func (a *Admission) postReview(
	ctx context.Context, h *hook, request *admissionv1.AdmissionRequest, isMutating bool,
) (*admissionv1.AdmissionResponse, error) {
	version := ReviewVersion(h.AdmissionReviewVersions)
	sent := admissionv1.AdmissionReview{
		TypeMeta: metav1.TypeMeta{Kind: "AdmissionReview", APIVersion: admissionv1.GroupName + "/" + version},
		Request:  request,
	}

	var got admissionv1.AdmissionReview
	err := a.Client.Post(ctx, h.ClientConfig, time.Duration(*h.TimeoutSeconds)*time.Second, sent, &got)
	switch answer, isStrict := got.Response, version == "v1"; {
	case err != nil:
		return nil, err
	case answer == nil, isStrict && (got.TypeMeta != sent.TypeMeta || answer.UID != request.UID):
		return nil, fmt.Errorf("the answer must be an AdmissionReview of %s, with the request's uid in its response",
			sent.APIVersion)
	case len(answer.Patch) > 0 && !isMutating:
		return nil, errors.New("a validating webhook must return no patch")
	case len(answer.Patch) > 0 && isStrict &&
		(answer.PatchType == nil || *answer.PatchType != admissionv1.PatchTypeJSONPatch):
		return nil, errors.New("the patchType must be JSONPatch")
	}

	return got.Response, nil
}

// applyPatch returns nil for one without operations.
func applyPatch(data, patch []byte) (o *kube.Object, err error) {
	err = retry.CatchPanic(func() error { // the library has panicked on odd patches
		operations, err := jsonpatch.DecodePatch(patch)
		switch {
		case err != nil, len(operations) == 0:
			return err
		case len(operations) > maxPatchOperations:
			return fmt.Errorf("it has more than %d operations", maxPatchOperations)
		case data == nil:
			return errors.New("a DELETE cannot be changed")
		}

		data, err = operations.ApplyWithOptions(data, &jsonpatch.ApplyOptions{
			SupportNegativeIndices:   true,
			AccumulatedCopySizeLimit: maxCopiedBytes,
		})
		if err == nil {
			o, err = kube.Decode(data)
		}

		return err
	})

	return o, err
}

// NewUID returns one for a review.
func NewUID() types.UID { return kube.UID(rand.Text(), 0, "") }

func (r *Request) newReview(ctx context.Context, t *kube.Type) (*admissionv1.AdmissionRequest, error) {
	old, err := r.showObject(ctx, t, r.Old)
	if err != nil {
		return nil, err
	}

	o, err := r.showObject(ctx, t, r.New)
	if err != nil {
		return nil, err
	}

	kind := metav1.GroupVersionKind(cmp.Or(o, old).GroupVersionKind())
	review := &admissionv1.AdmissionRequest{
		UID: NewUID(), Operation: r.Operation, Namespace: r.Name.Namespace, Name: r.Name.Name, DryRun: &r.DryRun,
		Kind: kind, Resource: resourceOf(t), SubResource: r.Subresource,
		RequestKind: &kind, RequestResource: new(resourceOf(r.Type)), RequestSubResource: r.Subresource,
		Object: embedObject(o), OldObject: embedObject(old), Options: embedObject(r.showOptions()),
		UserInfo: authenticationv1.UserInfo{
			Username: r.User.Name,
			UID:      r.User.UID,
			Groups:   r.User.Groups,
			Extra:    map[string]authenticationv1.ExtraValue{},
		},
	}
	if kind.Kind == t.Kind {
		review.RequestKind = new(metav1.GroupVersionKind(r.Type.GroupVersionKind))
	}

	for key, values := range r.User.Extra {
		review.UserInfo.Extra[key] = values
	}

	return review, nil
}

func resourceOf(t *kube.Type) metav1.GroupVersionResource {
	return metav1.GroupVersionResource{Group: t.Group, Version: t.Version, Resource: t.Plural}
}

func embedObject(o *kube.Object) (raw runtime.RawExtension) {
	if o != nil {
		raw.Raw = kube.Encode(o.Object)
	}
	return raw
}

func (r *Request) showOptions() *kube.Object {
	o := &kube.Object{}
	kind := "CreateOptions"
	switch r.Operation {
	case admissionv1.Connect:
		return nil
	case admissionv1.Update:
		kind = "UpdateOptions"
	case admissionv1.Delete:
		o = kube.From(r.change.Delete)
		kind = "DeleteOptions"
	}

	o.SetGroupVersionKind(metav1.SchemeGroupVersion.WithKind(kind))
	if r.DryRun {
		o.Object["dryRun"] = []any{metav1.DryRunAll}
	}

	return o
}

func (r *Request) scalePaths() *kube.Scale {
	return cmp.Or(r.Type.Subresources[r.Subresource], &kube.Subresource{}).Scale
}

// showObject returns Old or New as a webhook for a version of the resource expects it.
func (r *Request) showObject(ctx context.Context, t *kube.Type, o *kube.Object) (*kube.Object, error) {
	paths := r.scalePaths()
	if o == nil || r.change == nil {
		return o, nil
	}
	if paths == nil {
		return convertObject(ctx, r.Type, t, o)
	}

	return &kube.Object{Object: map[string]any{
		"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": o.Object["metadata"],
		"spec":   map[string]any{"replicas": kube.Field[int64](o, paths.Replicas...)},
		"status": map[string]any{"replicas": kube.Field[int64](o, paths.StatusReplicas...)},
	}}, nil
}

// takeShown is the way back.
func (r *Request) takeShown(ctx context.Context, t *kube.Type, o *kube.Object) (err error) {
	if paths := r.scalePaths(); paths != nil {
		replicas := kube.Field[any](o, "spec", "replicas")
		o = r.New.DeepCopy()
		kube.SetField(o, replicas, paths.Replicas...)
	} else if r.change != nil && t != r.Type {
		o.SetGroupVersionKind(t.GroupVersionKind)
		if _, err = t.Normalize(o); err == nil {
			o, err = convertObject(ctx, t, r.Type, o)
		}
	}

	if err != nil {
		return err
	}

	return r.Replace(o)
}

func convertObject(ctx context.Context, from, to *kube.Type, o *kube.Object) (_ *kube.Object, err error) {
	if from == to {
		return o, nil
	}

	objects := []*kube.Object{o.DeepCopy()}
	if from.ToView != nil {
		objects, err = from.ToView(ctx, objects)
	}
	if err == nil && to.FromView != nil {
		objects, err = to.FromView(ctx, objects)
	}
	if err != nil {
		return nil, err
	}

	return objects[0], nil
}
