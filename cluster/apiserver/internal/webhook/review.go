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

	admissionv1 "k8s.io/api/admission/v1"
	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/audit"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// askHook shows a request that a hook's rules select to the hook, if the request also meets its conditions.
func (a *Admission) askHook(
	ctx context.Context, h *hook, r *admission.Request, version *kube.Type,
) (wasAsked bool, _ error) {
	shown, err := r.Show(ctx, version)
	if err != nil {
		return false, err
	}

	if isMet, err := a.meetsConditions(ctx, h, r, shown); !isMet {
		return false, err
	}

	answer, err := a.postReview(ctx, h, shown.Review())
	if err != nil {
		return true, a.applyFailurePolicy(ctx, h, r, err)
	}

	for _, text := range answer.Warnings {
		r.Warnings.Addf("%s", text)
	}
	for key, value := range answer.AuditAnnotations {
		audit.Annotate(ctx, h.Name+"/"+key, value)
	}

	if !answer.Allowed {
		return true, denialOf(h, *cmp.Or(answer.Result, &metav1.Status{}))
	}

	if err := takePatch(ctx, shown, answer.Patch); err != nil {
		reason, _, _ := strings.Cut(err.Error(), "\n")
		return true, apierrors.NewInternalError(fmt.Errorf("the patch of webhook %q does not apply: %.1000s",
			h.Name, reason))
	}

	return true, nil
}

// meetsConditions returns an error only if that refuses the request.
func (a *Admission) meetsConditions(
	ctx context.Context, h *hook, r *admission.Request, shown *admission.Shown,
) (isMet bool, _ error) {
	if h.conditions == nil {
		return true, nil
	}

	in, err := shown.Input(ctx)
	if err != nil {
		return false, err
	}

	conditions, err := h.conditions()
	if err == nil {
		isMet, err = rules.AllHold(ctx, conditions, in)
	}
	if err != nil {
		return false, a.applyFailurePolicy(ctx, h, r, fmt.Errorf("matchConditions: %w", err))
	}

	return isMet, nil
}

func takePatch(ctx context.Context, shown *admission.Shown, patch []byte) error {
	if len(patch) == 0 {
		return nil
	}

	o, err := admission.ApplyPatch(shown.Object, patch)
	if err != nil || o == nil {
		return err
	}

	return shown.Replace(ctx, o)
}

func (a *Admission) applyFailurePolicy(ctx context.Context, h *hook, r *admission.Request, err error) error {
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
	ctx context.Context, h *hook, request map[string]any,
) (*admissionv1.AdmissionResponse, error) {
	version := ReviewVersion(h.AdmissionReviewVersions)
	kind := metav1.TypeMeta{Kind: "AdmissionReview", APIVersion: admissionv1.GroupName + "/" + version}
	uid := NewUID()
	request["uid"] = string(uid)
	sent := map[string]any{"apiVersion": kind.APIVersion, "kind": kind.Kind, "request": request}

	var got admissionv1.AdmissionReview
	err := a.Post(ctx, h.ClientConfig, time.Duration(*h.TimeoutSeconds)*time.Second, sent, &got)
	switch answer, isStrict := got.Response, version == "v1"; {
	case err != nil:
		return nil, err
	case answer == nil, isStrict && (got.TypeMeta != kind || answer.UID != uid):
		return nil, fmt.Errorf("the answer must be an AdmissionReview of %s, with the request's uid in its response",
			kind.APIVersion)
	case len(answer.Patch) > 0 && !h.isMutating:
		return nil, errors.New("a validating webhook must return no patch")
	case len(answer.Patch) > 0 && isStrict &&
		(answer.PatchType == nil || *answer.PatchType != admissionv1.PatchTypeJSONPatch):
		return nil, errors.New("the patchType must be JSONPatch")
	}

	return got.Response, nil
}

// NewUID returns one for a review.
func NewUID() types.UID { return kube.UID(rand.Text(), 0, "") }
