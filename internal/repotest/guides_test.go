package repotest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/scale"
)

var goBlock = regexp.MustCompile("(?s)```go\n(.*?)```")

// guide is a page whose Go blocks, in their order, are the body of one function that has a ctx and returns an error.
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
		standard: []string{"errors", "fmt", "log/slog", "net/http", "net/http/httputil", "net/url", "time"},
		ours:     []string{"/raftstore", "/raftstore/shards"},
		given:    "store *raftstore.Store, name, addr string",
	},
	{
		page:     "docs/parts/scheduler.md",
		standard: []string{"fmt"},
		ours:     []string{"", "/raftstore", "/raftstore/table", "/scheduler", "/scheduler/loop"},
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

// wrapBlocks returns a source file with the blocks of the page.
func (g guide) wrapBlocks(page []byte) string {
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
		source.Write(block[1])
	}
	source.WriteString("return err\n}\n")

	return source.String()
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

			source := filepath.Join(t.TempDir(), "snippet.go")
			if err := os.WriteFile(source, []byte(g.wrapBlocks(page)), 0o600); err != nil {
				t.Fatal(err)
			}
			runGoTool(t, "build", source)
		})
	}
}
