package authn

import (
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

const (
	protocolHeader = "Sec-Websocket-Protocol"
	// protocolPrefix is how a browser's WebSocket, which has no other header, sends a token.
	protocolPrefix    = "base64url.bearer.authorization.k8s.io."
	impersonatePrefix = "Impersonate-"
)

// BearerToken returns that of a request, or "".
func BearerToken(h http.Header) string {
	if scheme, token, _ := strings.Cut(h.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return strings.TrimSpace(token)
	}
	token, _ := splitProtocols(h)
	return token
}

func splitProtocols(h http.Header) (token string, others []string) {
	for _, line := range h[protocolHeader] {
		for protocol := range strings.SplitSeq(line, ",") {
			if rest, isToken := strings.CutPrefix(strings.TrimSpace(protocol), protocolPrefix); isToken {
				decoded, _ := base64.RawURLEncoding.DecodeString(rest) // a part of a token is not valid
				token = string(decoded)
			} else {
				others = append(others, rest)
			}
		}
	}

	return token, others
}

// WithoutCredentials returns headers that a proxy may pass on to a pod.
func WithoutCredentials(h http.Header) http.Header {
	h = maps.Clone(h)
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return name == "Authorization" || strings.HasPrefix(name, impersonatePrefix)
	})
	if token, others := splitProtocols(h); token != "" {
		h.Set(protocolHeader, strings.Join(others, ", "))
	}
	return h
}

// Impersonate returns who a user asks to be, and all that the user needs permission for to be that.
func Impersonate(h http.Header, by kube.User) (as kube.User, needed []*kube.Request, _ error) {
	need := func(group, resource, subresource, name string) *kube.Request {
		needed = append(needed, &kube.Request{
			User:        by,
			Verb:        "impersonate",
			Group:       group,
			Resource:    resource,
			Subresource: subresource,
			Name:        name,
		})
		return needed[len(needed)-1]
	}

	as.Name = h.Get(impersonatePrefix + "User")
	account, isAccount := strings.CutPrefix(as.Name, AccountPrefix)
	if isAccount && strings.Count(account, ":") == 1 && strings.Trim(account, ":") == account {
		namespace, name, _ := strings.Cut(account, ":")
		as = AccountUser(namespace, name)
		need("", "serviceaccounts", "", name).Namespace = namespace
	} else if as.Name != "" {
		need("", "users", "", as.Name)
	}

	if groups := h[impersonatePrefix+"Group"]; len(groups) > 0 {
		as.Groups = groups
		for _, group := range groups {
			need("", "groups", "", group)
		}
	}

	as.UID = h.Get(impersonatePrefix + "Uid")
	if as.UID != "" {
		need("authentication.k8s.io", "uids", "", as.UID)
	}

	for header, values := range h {
		escaped, isExtra := strings.CutPrefix(header, impersonatePrefix+"Extra-")
		if !isExtra {
			continue
		}
		if as.Extra == nil {
			as.Extra = map[string][]string{}
		}

		key, err := url.PathUnescape(strings.ToLower(escaped))
		if err != nil {
			return by, nil, apierrors.NewBadRequest(fmt.Sprintf("the header %.80s: %v", header, err))
		}

		for _, value := range values {
			as.Extra[key] = append(as.Extra[key], value)
			need("authentication.k8s.io", "userextras", key, value)
		}
	}

	switch {
	case needed == nil:
		return by, nil, nil
	case as.Name == "":
		return by, nil, apierrors.NewBadRequest("the header Impersonate-User is required with others of its kind")
	case as.Name == Anonymous || slices.Contains(as.Groups, Unauthenticated):
		return WithGroup(as, Unauthenticated), needed, nil
	}

	return WithGroup(as, Authenticated), needed, nil
}
