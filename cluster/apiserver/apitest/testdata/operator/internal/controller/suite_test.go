package controller

import (
	"context"
	"net/http"
	"testing"
	"time"

	webv1 "example.com/operator/api/v1"
	webhookv1 "example.com/operator/internal/webhook/v1"
	"github.com/go-logr/logr"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/config"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
)

func TestMain(m *testing.M) {
	ctrl.SetLogger(logr.Discard())
	m.Run()
}

// startOperator serves the webhooks on a port, as with envtest. It returns an administrator's client.
func startOperator(t *testing.T) client.Client {
	env := startCluster(t)
	server := webhook.NewServer(webhook.Options{
		Host:    env.Webhooks.Host,
		Port:    env.Webhooks.Port,
		CertDir: env.Webhooks.CertDir,
	})
	c := startManager(t, env, server)
	eventually(t, "the webhooks are served", func() bool { return server.StartedChecker()(nil) == nil })
	return c
}

// startOperatorInBubble uses no socket, so virtual time can pass.
func startOperatorInBubble(t *testing.T) client.Client {
	env, mux := startCluster(t), http.NewServeMux()
	env.ServeWebhooks(mux)
	return startManager(t, env, withoutListener{webhook.NewServer(webhook.Options{WebhookMux: mux})})
}

type withoutListener struct{ webhook.Server }

func (withoutListener) Start(context.Context) error { return nil }

func startCluster(t *testing.T) *apitest.Env {
	return apitest.Start(t, apitest.Config{
		Manifests: []string{"../../config/crd/bases", "../../config/rbac", "../../config/webhook"},
		Ready:     func(c apitest.Container) bool { return c.Image != "web:broken" },
	})
}

func startManager(t *testing.T, env *apitest.Env, webhooks webhook.Server) client.Client {
	must(t, webv1.AddToScheme(scheme.Scheme))
	cfg := rest.CopyConfig(env.REST)
	cfg.Impersonate.UserName = "system:serviceaccount:system:controller-manager"
	mgr, err := ctrl.NewManager(cfg, ctrl.Options{
		WebhookServer: webhooks,
		Metrics:       metrics.Options{BindAddress: "0"},
		Controller:    config.Controller{SkipNameValidation: new(true)},
	})

	must(t, err)
	must(t, (&SiteReconciler{Client: mgr.GetClient()}).SetupWithManager(mgr))
	must(t, webhookv1.SetupSiteWebhookWithManager(mgr))
	stopped := make(chan error)
	go func() { stopped <- mgr.Start(t.Context()) }()
	t.Cleanup(func() { must(t, <-stopped) })

	c, err := client.New(env.REST, client.Options{})
	must(t, err)
	return c
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("waited in vain until", what)
		}
	}
}
