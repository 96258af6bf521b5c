package kube

import (
	"strings"
	"testing"
)

func TestLastValidIngressDoesNotHideANewGuard(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(passwordDocument + authorityDocument() + ingressOf("open", "x Prefix / b"))
	login := []string{"auth-type=basic", "auth-secret=users"}

	unquoted := func(s string) string {
		return strings.Replace(s, "annotations: {", `annotations: {"`+nginxPrefix+`ssl-redirect": false, `, 1)
	}

	badPort := strings.NewReplacer("number: 80", `number: "80"`).Replace
	badType := strings.NewReplacer("Prefix", "Prefx").Replace
	for _, slip := range []func(string) string{unquoted, badPort, badType} {
		for _, guard := range [][]string{
			login,
			{loginURL},
			{"denylist-source-range=0.0.0.0/0"},
			{"limit-rps=1"},
			{"konghq.com/plugins=acl"},
		} {
			b.apply(ingressOf("i", "x Prefix /admin a"))
			b.applyInvalid(slip(ingressOf("i", "x Prefix /admin a", guard...)))
			b.expectAnswers("http://x/admin => 500", "http://x/ => b")
		}
	}

	b.expectFacts("warning Ingress default/i metadata")
	b.applyInvalid(badPort(ingressOf("i", "x Prefix /admin a",
		"auth-tls-secret=default/ca", "auth-tls-verify-client=on")))
	b.expectAnswers("http://x/admin => 500")
	b.applyInvalid(badPort(ingressOf("i", "x Prefix /admin a", "proxy-body-size=1m")))
	b.expectAnswers("http://x/admin => a")

	b.apply(ingressOf("i", "x Prefix /admin a", login...))
	for _, edit := range []string{
		badType(ingressOf("i", "x Prefix /admin a", login...)), badPort(ingressOf("i", "x Prefix /admin a")),
		badPort(ingressOf("i", "x Prefix /staff a", login...)),
	} {
		b.applyInvalid(edit)
		b.expectAnswers("http://x/admin => 401", "http://x/admin "+annLogin+" => a", "http://x/ => b")
	}

	b.expectAnswers("http://x/staff => 500")
	b.applyInvalid(badPort(ingressOf("i", "x Prefix /admin a",
		append(login, "allowlist-source-range=192.0.2.0/24")...)))
	b.expectAnswers("http://x/admin " + annLogin + " => 500")
}
