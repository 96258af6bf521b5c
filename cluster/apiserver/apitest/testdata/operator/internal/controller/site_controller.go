// Package controller gives each Site a Deployment, and a record of its host.
package controller

import (
	"context"
	"slices"

	webv1 "example.com/operator/api/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
)

// The record is in another namespace, so the site cannot own it, and needs a finalizer.
const (
	recordNamespace = "system"
	finalizer       = "web.example.com/record"
)

type SiteReconciler struct{ client.Client }

func (r *SiteReconciler) SetupWithManager(mgr ctrl.Manager) error {
	return ctrl.NewControllerManagedBy(mgr).For(&webv1.Site{}).Owns(&appsv1.Deployment{}).Complete(r)
}

func (r *SiteReconciler) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	site := &webv1.Site{}
	if err := r.Get(ctx, request.NamespacedName, site); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	} else if site.DeletionTimestamp != nil {
		return ctrl.Result{}, r.finalizeSite(ctx, site)
	} else if controllerutil.AddFinalizer(site, finalizer) {
		return ctrl.Result{}, r.Update(ctx, site)
	}
	return ctrl.Result{}, r.deploySite(ctx, site)
}

func recordOf(site *webv1.Site) *corev1.ConfigMap {
	return &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: recordNamespace, Name: site.Spec.Host}}
}

func (r *SiteReconciler) finalizeSite(ctx context.Context, site *webv1.Site) error {
	err := client.IgnoreNotFound(r.Delete(ctx, recordOf(site)))
	if err != nil || !controllerutil.RemoveFinalizer(site, finalizer) {
		return err
	}
	return r.Update(ctx, site)
}

func (r *SiteReconciler) deploySite(ctx context.Context, site *webv1.Site) error {
	if err := client.IgnoreAlreadyExists(r.Create(ctx, recordOf(site))); err != nil {
		return err
	}

	d := &appsv1.Deployment{ObjectMeta: metav1.ObjectMeta{Namespace: site.Namespace, Name: site.Name}}
	if _, err := ctrl.CreateOrUpdate(ctx, r.Client, d, func() error {
		d.Spec.Replicas, d.Spec.Template.Labels = &site.Spec.Replicas, map[string]string{"site": site.Name}
		d.Spec.Selector = &metav1.LabelSelector{MatchLabels: d.Spec.Template.Labels}
		d.Spec.Template.Spec.Containers = []corev1.Container{{Name: "web", Image: site.Spec.Image}}
		return ctrl.SetControllerReference(site, d, r.Scheme())
	}); err != nil {
		return err
	}

	site.Status.Ready = d.Status.ReadyReplicas
	site.Status.Stalled = slices.ContainsFunc(d.Status.Conditions, func(c appsv1.DeploymentCondition) bool {
		return c.Reason == "ProgressDeadlineExceeded"
	})

	return r.Status().Update(ctx, site)
}
