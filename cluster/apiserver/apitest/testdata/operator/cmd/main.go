// An operator in kubebuilder's layout. Only its tests know of clusterparts.
package main

import (
	"errors"
	"log"
	"log/slog"

	webv1 "example.com/operator/api/v1"
	"example.com/operator/internal/controller"
	webhookv1 "example.com/operator/internal/webhook/v1"
	"github.com/go-logr/logr"
	"k8s.io/client-go/kubernetes/scheme"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
)

func main() {
	ctrl.SetLogger(logr.FromSlogHandler(slog.Default().Handler()))
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	mgr, err := ctrl.NewManager(ctrl.GetConfigOrDie(), ctrl.Options{
		LeaderElection:         true,
		LeaderElectionID:       "sites",
		HealthProbeBindAddress: ":8081",
		WebhookServer:          webhook.NewServer(webhook.Options{CertDir: "/certs"}),
	})
	if err != nil {
		return err
	}

	if err := errors.Join(
		webv1.AddToScheme(scheme.Scheme),
		(&controller.SiteReconciler{Client: mgr.GetClient()}).SetupWithManager(mgr),
		webhookv1.SetupSiteWebhookWithManager(mgr),
		mgr.AddReadyzCheck("webhooks", mgr.GetWebhookServer().StartedChecker()),
	); err != nil {
		return err
	}

	return mgr.Start(ctrl.SetupSignalHandler())
}
