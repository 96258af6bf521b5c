package repotest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var goBlock = regexp.MustCompile("(?s)```go\n(.*?)```")

// guide is a page whose Go blocks, in their order, are the body of one function that has a ctx and returns an error.
// A block that is a whole program is compiled alone.
type guide struct {
	page     string
	standard []string // imports from the standard library, apart from context
	ours     []string // imports, as suffixes of the module's path
	given    string   // further parameters: what the page leaves to its reader
}

var guides = []guide{
	{
		page:     "docs/parts/dns.md",
		standard: []string{"fmt", "net", "net/netip"},
		ours:     []string{"/dns", "/service"},
		given:    "tracker *service.Tracker",
	},
	{
		page:     "docs/parts/gateway.md",
		standard: []string{"crypto/tls", "fmt", "net/http/httptest", "time"},
		ours:     []string{"/service", "/service/gateway"},
		given:    "tracker *service.Tracker",
	},
	{
		page:     "docs/parts/membership.md",
		standard: []string{"fmt", "log/slog", "net/netip", "testing", "testing/synctest"},
		ours:     []string{"", "/membership", "/membership/membershiptest"},
		given:    "t *testing.T",
	},
	{
		page:     "docs/parts/netpolicy.md",
		standard: []string{"fmt", "log/slog", "net/netip"},
		ours:     []string{"", "/netpolicy", "/netpolicy/zones", "/raftstore", "/raftstore/table"},
		given:    "store *raftstore.Store",
	},
	{
		page:     "docs/parts/raftstore.md",
		standard: []string{"fmt", "log/slog", "testing", "testing/synctest", "time"},
		ours:     []string{"", "/raftstore", "/raftstore/client", "/raftstore/raftstoretest", "/raftstore/table"},
		given:    "t *testing.T",
	},
	{
		page:     "docs/parts/raftstore-shards.md",
		standard: []string{"fmt", "net/http", "time"},
		ours:     []string{"/raftstore", "/raftstore/shards"},
		given:    "store *raftstore.Store, group *shards.Group",
	},
	{
		page:     "docs/parts/scheduler.md",
		standard: []string{"fmt"},
		ours:     []string{"", "/cluster/glue", "/raftstore", "/raftstore/table", "/scheduler", "/scheduler/loop"},
		given:    "store *raftstore.Store",
	},
	{
		page:     "docs/security.md",
		standard: []string{"crypto/tls", "errors", "log/slog", "math/big", "os"},
		ours:     []string{"/membership", "/raftstore", "/raftstore/client"},
		given:    "cfg raftstore.Config, isRevoked func(*big.Int) bool",
	},
	{
		page:     "docs/parts/service.md",
		standard: []string{"net/http", "net/netip"},
		ours:     []string{"", "/raftstore", "/raftstore/table", "/service", "/service/announce", "/service/proxy"},
		given:    "store *raftstore.Store, services *table.Table[clusterparts.Service], pods *table.Table[clusterparts.Pod]",
	},
}

// wrapBlocks returns source files with the blocks of the page.
func (g guide) wrapBlocks(page []byte) (sources []string) {
	var source strings.Builder
	source.WriteString("package snippet\n\nimport \"context\"\n")
	for _, path := range g.standard {
		fmt.Fprintf(&source, "import %q\n", path)
	}
	for _, suffix := range g.ours {
		fmt.Fprintf(&source, "import %q\n", module+suffix)
	}

	fmt.Fprintf(&source, "\nfunc run(ctx context.Context, %s) (err error) {\n", g.given)
	for _, block := range goBlock.FindAllSubmatch(page, -1) {
		if code := string(block[1]); strings.HasPrefix(code, "package main\n") {
			sources = append(sources, code)
		} else {
			source.WriteString(code)
		}
	}
	source.WriteString("return err\n}\n")

	return append(sources, source.String())
}

func TestGuidesCompile(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	for _, g := range guides {
		t.Run(filepath.Base(g.page), func(t *testing.T) {
			page, err := os.ReadFile(g.page)
			if err != nil {
				t.Fatal(err)
			}

			for _, code := range g.wrapBlocks(page) {
				source := filepath.Join(t.TempDir(), "snippet.go")
				if err := os.WriteFile(source, []byte(code), 0o600); err != nil {
					t.Fatal(err)
				}
				runGoTool(t, "build", "-o", os.DevNull, source)
			}
		})
	}
}
