package apitest_test

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
)

// The addresses are in the static band, which the cluster's own services leave free.
func TestServiceRange(t *testing.T) {
	for address, cfg := range map[string]apitest.Config{
		"127.96.0.7": {},
		"10.0.0.7":   {Controllers: &apitest.Controllers{}},
		"10.9.0.7":   {ServiceRange: netip.MustParsePrefix("10.9.0.0/24")},
	} {
		synctest.Test(t, func(t *testing.T) {
			open(t, apitest.Start(t, cfg), "services.v1.").create(
				"{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: [{port: 80}], clusterIP: " + address + "}}")
		})
	}
}

func TestInvalidFieldsAreNamed(t *testing.T) {
	for path, cfg := range map[string]apitest.Config{
		"ServiceRange":     {ServiceRange: netip.MustParsePrefix("10.0.0.1/24")},
		"Controllers.Pods": {Controllers: &apitest.Controllers{}, Run: apitest.Pretend},
		"Objects[0]":       {Objects: []runtime.Object{(*corev1.Pod)(nil)}},
		"Objects[1]":       {Objects: []runtime.Object{&corev1.Pod{}, &hubOfHalls{}}},
	} {
		_, err := apitest.Open(cfg)
		if refusal, ok := errors.AsType[*clusterparts.FieldError](err); !ok || refusal.Path != path {
			t.Errorf("%s: %v", path, err)
		}
	}
}

type hubOfHalls struct{ metav1.PartialObjectMetadata }

func (*hubOfHalls) Hub() {}

func defineHalls() *apiextensionsv1.CustomResourceDefinition {
	var halls apiextensionsv1.CustomResourceDefinition
	yaml.Unmarshal([]byte(`{metadata: {name: halls.game.example}, spec: {
 group: game.example, scope: Namespaced, names: {kind: Hall, plural: halls}, versions: [
 {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}},
 {name: v2, served: true, schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}}]}}`), &halls)
	return &halls
}

func TestAHubInTheSchemeGetsItsWebhook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		scheme := runtime.NewScheme()
		hub := &hubOfHalls{}
		hub.Name = "great"
		scheme.AddKnownTypeWithName(schema.GroupVersionKind{Group: "game.example", Version: "v1", Kind: "Hall"}, hub)

		halls := defineHalls()
		env := apitest.Start(t, apitest.Config{Objects: []runtime.Object{hub, halls}, Scheme: scheme})
		if halls.Kind != "" || halls.Spec.Conversion != nil {
			t.Error("the definition was modified")
		}

		env.ServeWebhooks(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusTeapot)
		}))
		_, err := open(t, env, "halls.v2.game.example").Get(t.Context(), "great", metav1.GetOptions{})
		if text := fmt.Sprint(err); !strings.Contains(text, "/convert") || !strings.Contains(text, "status 418") {
			t.Error(err)
		}
	})
}

func TestAMissingConversionIsLogged(t *testing.T) {
	file, err := os.Create(t.TempDir() + "/log")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.NewTextHandler(file, nil))
		apitest.Start(t, apitest.Config{Objects: []runtime.Object{defineHalls()}, Logger: log})
	})

	if text, _ := os.ReadFile(file.Name()); !strings.Contains(string(text), "nothing converts them") {
		t.Errorf("the log has %s", text)
	}
}
