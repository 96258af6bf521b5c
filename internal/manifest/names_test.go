package manifest

import (
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Name validation agrees with Kubernetes' regular expressions.
func TestNamesAgainstExpressions(t *testing.T) {
	const label, name = `[a-z0-9]([-a-z0-9]*[a-z0-9])?`, `([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]`
	re := func(s string) *regexp.Regexp { return regexp.MustCompile(`\A(?:` + s + `)\z`) }

	labelRE, l1035RE, subRE := re(label), re(`[a-z]([-a-z0-9]*[a-z0-9])?`), re(label+`(\.`+label+`)*`)
	nameRE, valueRE, portRE := re(name), re(`(`+name+`)?`), re(`[-a-z0-9]+`)
	rules := []struct {
		name  string
		check func(string) string
		want  func(string) bool
	}{
		{"DNSLabel", DNSLabel, func(s string) bool { return len(s) <= 63 && labelRE.MatchString(s) }},
		{"DNS1035Label", DNS1035Label, func(s string) bool { return len(s) <= 63 && l1035RE.MatchString(s) }},
		{"DNSSubdomain", DNSSubdomain, func(s string) bool { return len(s) <= 253 && subRE.MatchString(s) }},
		{"LabelValue", LabelValue, func(s string) bool { return len(s) <= 63 && valueRE.MatchString(s) }},
		{"LabelKey", LabelKey, func(s string) bool {
			parts := strings.Split(s, "/")
			n := parts[len(parts)-1]
			return len(parts) <= 2 && len(n) <= 63 && nameRE.MatchString(n) &&
				(len(parts) == 1 || len(parts[0]) <= 253 && subRE.MatchString(parts[0]))
		}},
		{"PortName", PortName, func(s string) bool {
			return len(s) <= 15 && portRE.MatchString(s) && strings.ContainsAny(s, "abcdefghijklmnopqrstuvwxyz") &&
				!strings.HasPrefix(s, "-") && !strings.HasSuffix(s, "-") && !strings.Contains(s, "--")
		}},
	}

	const alphabet = "abz09AZ-_./ é\n"
	cases := []string{
		"", "a", "A", "-", "a-", "-a", "a.b", "a..b", ".a", "a.", "a/b", "/b", "a/", "a/b/c", "A/b", "a--b", "0",
		"0a", "a\n",
		"kubernetes.io/os", "example.com/My_Name.v2", "http", "http-alt",
	}
	for _, n := range []int{15, 16, 62, 63, 64, 252, 253, 254} {
		cases = append(cases, strings.Repeat("a", n), strings.Repeat("a", n)+"/x", "x/"+strings.Repeat("a", n))
	}

	for seed := range scale.Seeds(t, 50000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		b := make([]byte, rnd.IntN(8))
		for i := range b {
			b[i] = alphabet[rnd.IntN(len(alphabet))]
		}
		cases = append(cases, string(b))
	}

	for _, r := range rules {
		good := 0
		for _, s := range cases {
			if got, want := r.check(s) == "", r.want(s); got != want {
				t.Errorf("%s(%q) = %q, want valid %v", r.name, s, r.check(s), want)
			} else if want {
				good++
			}
		}

		if good < 5 {
			t.Errorf("%s: only %d of %d cases are valid", r.name, good, len(cases))
		}
	}
}
