// Package v1 has the webhooks of a Site.
package v1

import (
	"cmp"
	"context"
	"errors"
	"strings"

	webv1 "example.com/operator/api/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"
)

func SetupSiteWebhookWithManager(mgr ctrl.Manager) error {
	return ctrl.NewWebhookManagedBy(mgr,
		&webv1.Site{}).WithDefaulter(siteWebhook{}).WithValidator(siteWebhook{}).Complete()
}

type siteWebhook struct{}

func (siteWebhook) Default(_ context.Context, site *webv1.Site) error {
	site.Spec.Host = cmp.Or(site.Spec.Host, site.Name+".example.com")
	return nil
}

func (siteWebhook) ValidateCreate(_ context.Context, site *webv1.Site) (admission.Warnings, error) {
	if strings.HasSuffix(site.Spec.Image, ":latest") {
		return nil, errors.New("the image must have a fixed tag")
	}
	return nil, nil
}

func (w siteWebhook) ValidateUpdate(ctx context.Context, old, site *webv1.Site) (admission.Warnings, error) {
	if site.Spec.Host != old.Spec.Host {
		return nil, errors.New("the host cannot change")
	}
	return w.ValidateCreate(ctx, site)
}

func (siteWebhook) ValidateDelete(context.Context, *webv1.Site) (admission.Warnings, error) {
	return nil, nil
}
