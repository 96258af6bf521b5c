package controller

import (
	"testing"
	"testing/synctest"
	"time"

	webv1 "example.com/operator/api/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

func newSite(namespace, image string) *webv1.Site {
	return &webv1.Site{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "shop"},
		Spec:       webv1.SiteSpec{Image: image},
	}
}

func reload(t *testing.T, c client.Client, o client.Object) error {
	return c.Get(t.Context(), client.ObjectKeyFromObject(o), o)
}

func deploy(t *testing.T, c client.Client, namespace string) *webv1.Site {
	site := newSite(namespace, "web:1")
	must(t, c.Create(t.Context(), site))
	eventually(t, "the site is ready", func() bool { return reload(t, c, site) == nil && site.Status.Ready == 2 })
	must(t, reload(t, c, recordOf(site)))
	return site
}

func TestWebhooks(t *testing.T) {
	c := startOperator(t)
	if err := c.Create(t.Context(), newSite("default", "web:latest")); !apierrors.IsForbidden(err) {
		t.Errorf("an image without a fixed tag: %v", err)
	}

	site := deploy(t, c, "default")
	if site.Spec.Host != "shop.example.com" {
		t.Errorf("the default host is %q", site.Spec.Host)
	}

	err := c.Patch(t.Context(), site, client.RawPatch(types.MergePatchType, []byte(`{"spec": {"host": "other"}}`)))
	if !apierrors.IsForbidden(err) {
		t.Errorf("another host: %v", err)
	}
}

func TestPodsAreCollectedWithTheirSite(t *testing.T) {
	c := startOperator(t)
	must(t, c.Delete(t.Context(), deploy(t, c, "default")))
	eventually(t, "the pods are gone", func() bool {
		var pods corev1.PodList
		return c.List(t.Context(), &pods) == nil && len(pods.Items) == 0
	})
}

func TestNamespaceWaitsForTheFinalizer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, team := startOperatorInBubble(t), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "team"}}
		must(t, c.Create(t.Context(), team))
		site := deploy(t, c, team.Name)
		must(t, c.Delete(t.Context(), team))
		eventually(t, "the namespace is gone", func() bool { return apierrors.IsNotFound(reload(t, c, team)) })
		if err := reload(t, c, recordOf(site)); !apierrors.IsNotFound(err) {
			t.Errorf("the record has stayed: %v", err)
		}
	})
}

func TestSiteStallsAfterTenMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, site := startOperatorInBubble(t), newSite("default", "web:broken")
		must(t, c.Create(t.Context(), site))
		for _, want := range []bool{false, true} {
			time.Sleep(6 * time.Minute)
			must(t, reload(t, c, site))
			if site.Status.Stalled != want {
				t.Errorf("after %v the status is %+v", time.Since(site.CreationTimestamp.Time), site.Status)
			}
		}
	})
}
