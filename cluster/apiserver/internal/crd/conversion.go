package crd

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/webhook"
)

// reviewBytes ends a batch of objects, so that the answer stays well within the client's limit.
const reviewBytes = 1 << 20

func (r *customResource) hasWebhook() bool {
	c := r.def.Spec.Conversion
	return c != nil && c.Webhook != nil && c.Webhook.ClientConfig != nil
}

func endpointOf(c *apiextensionsv1.WebhookClientConfig) webhook.Endpoint {
	return webhook.Endpoint{
		URL:      c.URL,
		Service:  (*admissionregistrationv1.ServiceReference)(c.Service),
		CABundle: c.CABundle,
	}
}

func (r *customResource) converterTo(apiVersion string) func(context.Context, []*kube.Object) ([]*kube.Object, error) {
	return func(ctx context.Context, objects []*kube.Object) ([]*kube.Object, error) {
		others := slices.DeleteFunc(slices.Clone(objects), func(o *kube.Object) bool {
			return o.GetAPIVersion() == apiVersion
		})

		for rest := others; len(rest) > 0 && r.hasWebhook(); {
			n, err := r.convertBatch(ctx, rest, apiVersion)
			if err != nil {
				return nil, r.webhookFailure(err)
			}
			rest = rest[n:]
		}

		for _, o := range others {
			o.SetAPIVersion(apiVersion)
			if err := r.fitSchema(o); err != nil {
				return nil, err
			}
		}

		return objects, nil
	}
}

func (r *customResource) webhookFailure(err error) error {
	return apierrors.NewInternalError(fmt.Errorf("the conversion webhook of %s has failed: %w", r.def.Name, err))
}

// FindVersion implements [kube.Versions].
func (r *customResource) FindVersion(apiVersion string) *kube.Type { return r.types[apiVersion] }

// ConvertUnpruned implements [kube.Versions].
func (r *customResource) ConvertUnpruned(ctx context.Context, o *kube.Object, apiVersion string) error {
	isBlank := o.Object["metadata"] == nil // what precedes a creation
	if isBlank || !r.hasWebhook() {
		o.SetAPIVersion(apiVersion)
		return nil
	}

	if _, err := r.convertBatch(ctx, []*kube.Object{o}, apiVersion); err != nil {
		return r.webhookFailure(err)
	}
	return nil
}

// convertBatch converts the first n objects in place.
func (r *customResource) convertBatch(ctx context.Context, objects []*kube.Object, apiVersion string) (n int, _ error) {
	request := &apiextensionsv1.ConversionRequest{UID: webhook.NewUID(), DesiredAPIVersion: apiVersion}
	for size := 0; n < len(objects) && size < reviewBytes; n++ {
		request.Objects = append(request.Objects, runtime.RawExtension{Raw: kube.Encode(objects[n].Object)})
		size += len(request.Objects[n].Raw)
	}

	hook := r.def.Spec.Conversion.Webhook
	spoken := webhook.ReviewVersion(hook.ConversionReviewVersions)
	sent := apiextensionsv1.ConversionReview{
		TypeMeta: metav1.TypeMeta{Kind: "ConversionReview", APIVersion: apiextensionsv1.GroupName + "/" + spoken},
		Request:  request,
	}

	var got apiextensionsv1.ConversionReview
	err := r.Client.Post(ctx, endpointOf(hook.ClientConfig), webhook.MaxTimeout, sent, &got)
	switch answer := got.Response; {
	case err != nil:
		return 0, err
	case answer == nil, spoken == "v1" && (got.TypeMeta != sent.TypeMeta || answer.UID != request.UID):
		return 0, fmt.Errorf("the answer must be a ConversionReview of %s, with the request's uid in its response",
			sent.APIVersion)
	case answer.Result.Status != metav1.StatusSuccess:
		return 0, fmt.Errorf("%.1000s", cmp.Or(answer.Result.Message, "it gives no reason"))
	case len(answer.ConvertedObjects) != n:
		return 0, fmt.Errorf("it has returned %d objects for %d", len(answer.ConvertedObjects), n)
	}

	for i, converted := range got.Response.ConvertedObjects {
		if err := takeConverted(objects[i], converted.Raw, apiVersion); err != nil {
			return 0, fmt.Errorf("%s: %w", kube.NameOf(objects[i]), err)
		}
	}

	return n, nil
}

// takeConverted takes of the metadata only labels and annotations.
func takeConverted(o *kube.Object, data []byte, apiVersion string) error {
	converted, err := kube.Decode(data)
	if err != nil {
		return err
	}

	if _, err := normalizeMetadata(converted.Object, nil); err != nil {
		return err
	}
	if err := kube.CheckDepth(converted.Object); err != nil {
		return err
	}

	hasWantedType := converted.GetAPIVersion() == apiVersion && converted.GetKind() == o.GetKind()
	isSameObject := kube.NameOf(converted) == kube.NameOf(o) && converted.GetUID() == o.GetUID()
	if !hasWantedType || !isSameObject {
		return fmt.Errorf("the result must have the apiVersion %s, and the same kind, namespace, name and uid",
			apiVersion)
	}

	meta := kube.MetaOf(converted)
	errs := metavalidation.ValidateLabels(meta.Labels, field.NewPath("metadata", "labels"))

	errs = append(errs, apivalidation.ValidateAnnotations(meta.Annotations,
		field.NewPath("metadata", "annotations"))...)
	if len(errs) > 0 {
		return errs[0]
	}

	converted.Object["metadata"] = o.Object["metadata"]
	converted.SetLabels(meta.Labels)
	converted.SetAnnotations(meta.Annotations)
	o.Object = converted.Object
	return nil
}
