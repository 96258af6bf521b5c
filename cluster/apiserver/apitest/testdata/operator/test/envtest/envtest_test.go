// These tests run controller-runtime's own envtest on apitest's programs.
package envtest_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	webv1 "example.com/operator/api/v1"
	webhookv1 "example.com/operator/internal/webhook/v1"
	"github.com/go-logr/logr"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/conversion"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
)

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "assets")
	if err != nil {
		log.Panic(err)
	}
	defer os.RemoveAll(dir)

	build := exec.Command("go", "build", "-C", "../../../../assets", "-ldflags=-s -w", "-o", dir, "./...")
	if out, err := build.CombinedOutput(); err != nil {
		log.Panicf("%v: %s", err, out)
	}

	os.Setenv("KUBEBUILDER_ASSETS", dir)
	ctrl.SetLogger(logr.Discard())
	m.Run()
}

type timerV1 struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Seconds           int `json:"seconds"`
}

type timerV2 struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Minutes           int `json:"minutes"`
}

func (t *timerV1) DeepCopyObject() runtime.Object {
	return &timerV1{t.TypeMeta, *t.DeepCopy(), t.Seconds}
}
func (t *timerV2) DeepCopyObject() runtime.Object {
	return &timerV2{t.TypeMeta, *t.DeepCopy(), t.Minutes}
}

func (*timerV1) Hub() {}

func (t *timerV2) ConvertTo(hub conversion.Hub) error {
	hub.(*timerV1).ObjectMeta = t.ObjectMeta
	hub.(*timerV1).Seconds = t.Minutes * 60
	return nil
}

func (t *timerV2) ConvertFrom(hub conversion.Hub) error {
	t.ObjectMeta = hub.(*timerV1).ObjectMeta
	t.Minutes = hub.(*timerV1).Seconds / 60
	return nil
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("want %q in %v", text, err)
	}
}

func newEnvironment(t *testing.T) *envtest.Environment {
	scheme := runtime.NewScheme()
	check(t, webv1.AddToScheme(scheme))
	v2 := schema.GroupVersion{Group: webv1.GroupVersion.Group, Version: "v2"}
	scheme.AddKnownTypeWithName(webv1.GroupVersion.WithKind("Timer"), &timerV1{})
	scheme.AddKnownTypeWithName(v2.WithKind("Timer"), &timerV2{})
	metav1.AddToGroupVersion(scheme, v2)

	env := &envtest.Environment{
		UseExistingCluster:    new(false),
		Scheme:                scheme,
		CRDDirectoryPaths:     []string{"../../config/crd/bases", "timers.yaml"},
		WebhookInstallOptions: envtest.WebhookInstallOptions{Paths: []string{"../../config/webhook"}},
	}
	t.Cleanup(func() { check(t, env.Stop()) })
	return env
}

func serveWebhooks(t *testing.T, env *envtest.Environment) {
	o := env.WebhookInstallOptions
	server := webhook.NewServer(webhook.Options{
		Host: o.LocalServingHost, Port: o.LocalServingPort, CertDir: o.LocalServingCertDir,
	})
	manager, err := ctrl.NewManager(env.Config, ctrl.Options{
		Scheme: env.Scheme, WebhookServer: server, Metrics: metrics.Options{BindAddress: "0"},
	})
	check(t, err)
	check(t, webhookv1.SetupSiteWebhookWithManager(manager))
	check(t, ctrl.NewWebhookManagedBy(manager, &timerV1{}).Complete())

	stopped := make(chan error)
	go func() { stopped <- manager.Start(t.Context()) }()
	t.Cleanup(func() { check(t, <-stopped) })

	isServing := func(context.Context) (bool, error) { return server.StartedChecker()(nil) == nil, nil }
	check(t, wait.PollUntilContextTimeout(t.Context(), 10*time.Millisecond, time.Minute, true, isServing))
}

func connectAs(t *testing.T, env *envtest.Environment, group string) client.Client {
	user, err := env.AddUser(envtest.User{Name: "ann", Groups: []string{group}}, nil)
	check(t, err)
	c, err := client.New(user.Config(), client.Options{Scheme: env.Scheme})
	check(t, err)
	return c
}

func TestWebhooksConversionUsersAndARestart(t *testing.T) {
	env := newEnvironment(t)
	_, err := env.Start()
	check(t, err)
	serveWebhooks(t, env)

	ctx := t.Context()
	admin := connectAs(t, env, "system:masters")
	site := &webv1.Site{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "shop"}}
	site.Spec.Image = "web:latest"
	wantError(t, admin.Create(ctx, site), "fixed tag")

	site.Spec.Image = "web:1"
	check(t, admin.Create(ctx, site))
	if site.Spec.Host != "shop.example.com" {
		t.Errorf("the host is %q", site.Spec.Host)
	}
	if err := connectAs(t, env, "guests").Delete(ctx, site); !apierrors.IsForbidden(err) {
		t.Errorf("a user without roles: %v", err)
	}

	tea := metav1.ObjectMeta{Name: "tea"}
	wantError(t, admin.Create(ctx, &timerV2{ObjectMeta: tea, Minutes: 90}), "too long")
	check(t, admin.Create(ctx, &timerV2{ObjectMeta: tea, Minutes: 3}))

	check(t, env.ControlPlane.APIServer.Stop())
	check(t, env.ControlPlane.APIServer.Start())

	var timer timerV1
	check(t, connectAs(t, env, "system:masters").Get(ctx, client.ObjectKey{Name: "tea"}, &timer))
	if timer.Seconds != 180 {
		t.Errorf("3 minutes are %d seconds", timer.Seconds)
	}
}

func TestStartReturnsARefusal(t *testing.T) {
	env := newEnvironment(t)
	env.ControlPlane.GetAPIServer().Configure().Set("oidc-client-id", "web")
	_, err := env.Start()
	wantError(t, err, "--oidc-client-id=web: is not supported")
}
