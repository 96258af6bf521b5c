package authn_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const protocolHeader = "Sec-Websocket-Protocol"

var tokenProtocol = "base64url.bearer.authorization.k8s.io." + base64.RawURLEncoding.EncodeToString([]byte("browser"))

func TestBearerToken(t *testing.T) {
	for _, c := range []struct {
		header http.Header
		want   string
	}{
		{http.Header{}, ""},
		{http.Header{"Authorization": {"Bearer abc"}}, "abc"},
		{http.Header{"Authorization": {"bearer  abc "}}, "abc"},
		{http.Header{"Authorization": {"Basic abc"}}, ""},
		{http.Header{protocolHeader: {"v5.channel.k8s.io"}}, ""},
		{http.Header{protocolHeader: {"v5.channel.k8s.io, " + tokenProtocol}}, "browser"},
		{http.Header{protocolHeader: {tokenProtocol}, "Authorization": {"Bearer abc"}}, "abc"},
	} {
		if got := authn.BearerToken(c.header); got != c.want {
			t.Errorf("%v: got %q, want %q", c.header, got, c.want)
		}
	}
}

func TestWithoutCredentials(t *testing.T) {
	header := http.Header{
		"Accept":            {"*/*"},
		"Authorization":     {"Bearer abc"},
		"Impersonate-User":  {"ann"},
		"Impersonate-Group": {"staff"},
		protocolHeader:      {"one, " + tokenProtocol, "two"},
	}
	original := header.Clone()

	want := http.Header{"Accept": {"*/*"}, protocolHeader: {"one, two"}}
	if got := authn.WithoutCredentials(header); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if !reflect.DeepEqual(header, original) {
		t.Errorf("the request's own headers have become %v", header)
	}
}

func TestImpersonate(t *testing.T) {
	admin := kube.User{Name: "admin", Groups: []string{authn.Masters}}
	authenticated := []string{authn.Authenticated}

	for _, c := range []struct {
		name   string
		header http.Header
		want   kube.User
		needed []string // resource/subresource namespace/name
	}{
		{name: "nobody", header: http.Header{}, want: admin},
		{
			name:   "a user",
			header: http.Header{"Impersonate-User": {"ann"}},
			want:   kube.User{Name: "ann", Groups: authenticated},
			needed: []string{"users/ /ann"},
		},
		{
			name: "all parts of a user",
			header: http.Header{
				"Impersonate-User":        {"ann"},
				"Impersonate-Group":       {"staff"},
				"Impersonate-Uid":         {"7"},
				"Impersonate-Extra-A%2fb": {"c"},
			},
			want: kube.User{
				Name:   "ann",
				UID:    "7",
				Groups: []string{"staff", authn.Authenticated},
				Extra:  map[string][]string{"a/b": {"c"}},
			},
			needed: []string{"users/ /ann", "groups/ /staff", "uids/ /7", "userextras/a/b /c"},
		},
		{
			name:   "a service account",
			header: http.Header{"Impersonate-User": {"system:serviceaccount:shop:app"}},
			want: kube.User{
				Name:   "system:serviceaccount:shop:app",
				Groups: []string{"system:serviceaccounts", "system:serviceaccounts:shop", authn.Authenticated},
			},
			needed: []string{"serviceaccounts/ shop/app"},
		},
		{
			name:   "an account without a namespace is a plain user",
			header: http.Header{"Impersonate-User": {"system:serviceaccount::app"}},
			want:   kube.User{Name: "system:serviceaccount::app", Groups: authenticated},
			needed: []string{"users/ /system:serviceaccount::app"},
		},
		{
			name:   "the anonymous user",
			header: http.Header{"Impersonate-User": {authn.Anonymous}},
			want:   kube.User{Name: authn.Anonymous, Groups: []string{"system:unauthenticated"}},
			needed: []string{"users/ /" + authn.Anonymous},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, requests, err := authn.Impersonate(c.header, admin)
			if err != nil || !reflect.DeepEqual(got, c.want) {
				t.Errorf("got %+v, %v; want %+v", got, err, c.want)
			}

			var needed []string
			for _, q := range requests {
				needed = append(needed, fmt.Sprintf("%s/%s %s/%s", q.Resource, q.Subresource, q.Namespace, q.Name))
				if q.Verb != "impersonate" || q.User.Name != admin.Name {
					t.Errorf("it asks whether %s may %s", q.User.Name, q.Verb)
				}
			}

			if !slices.Equal(needed, c.needed) {
				t.Errorf("it needs %q, want %q", needed, c.needed)
			}
		})
	}
}

func TestMalformedImpersonationIsRefused(t *testing.T) {
	for _, header := range []http.Header{
		{"Impersonate-Group": {authn.Masters}},
		{"Impersonate-Uid": {"7"}},
		{"Impersonate-User": {"ann"}, "Impersonate-Extra-%zz": {"a"}},
	} {
		got, _, err := authn.Impersonate(header, kube.User{Name: "bob"})
		if !apierrors.IsBadRequest(err) || got.Name != "bob" {
			t.Errorf("%v: got %+v, %v", header, got, err)
		}
	}
}
