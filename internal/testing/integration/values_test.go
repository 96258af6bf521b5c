package integration_test

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/raftstore/wal"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/announce"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// storedTypes, with the types of their fields, are the public values of the root package and the parts.
var storedTypes = []storedType{
	storedAs[clusterparts.Service](), storedAs[clusterparts.EndpointSlice](), storedAs[clusterparts.Pod](),
	storedAs[clusterparts.Node](), storedAs[clusterparts.Namespace](), storedAs[clusterparts.Labels](),
	storedAs[clusterparts.Selector](), storedAs[clusterparts.Target](),
	storedAs[dns.Record](),
	storedAs[membership.Member](), storedAs[membership.Attributes](), storedAs[membership.Message](),
	storedAs[membership.Reply](),
	storedAs[netpolicy.NetworkPolicy](), storedAs[netpolicy.ClusterPolicy](), storedAs[netpolicy.Objects](),
	storedAs[netpolicy.World](), storedAs[netpolicy.Denial](), storedAs[netpolicy.Counters](),
	storedAs[netpolicy.Finding](), storedAs[netpolicy.Range](), storedAs[netpolicy.Target](),
	storedAs[netpolicy.Drift](),
	storedAs[zones.Firewall](), storedAs[zones.Zone](), storedAs[zones.Rule](), storedAs[zones.Packet](),
	storedAs[zones.Decision](), storedAs[zones.Counters](), storedAs[zones.Drift](),
	storedAs[scheduler.Node](), storedAs[scheduler.Pod](), storedAs[scheduler.Budget](),
	storedAs[scheduler.Gang](), storedAs[scheduler.Quota](), storedAs[scheduler.NodeTerm](),
	storedAs[scheduler.Plan](), storedAs[scheduler.Moves](), storedAs[scheduler.Dropped](),
	storedAs[scheduler.Rating](), storedAs[scheduler.Objection](), storedAs[scheduler.Shape](),
	storedAs[scheduler.ProvisionPlan](), storedAs[scheduler.Due](), storedAs[scheduler.Volume](),
	storedAs[scheduler.Claim](), storedAs[scheduler.StorageClass](),
	storedAs[service.Claim](), storedAs[service.Range](), storedAs[service.Problem](), storedAs[service.Changes](),
	storedAs[service.AddrRange](),
	storedAs[announce.Conflict](),
	storedAs[proxy.Extra](), storedAs[proxy.Flow](), storedAs[proxy.Counter](), storedAs[proxy.Drift](),
	storedAs[proxy.Problem](),
	storedAs[gateway.Spec](), storedAs[gateway.Route](), storedAs[gateway.Backend](), storedAs[gateway.Listener](),
	storedAs[gateway.Auth](), storedAs[gateway.Limits](), storedAs[gateway.Identity](),
	storedAs[gateway.Decision](), storedAs[gateway.Explanation](), storedAs[gateway.EndpointState](),
	storedAs[gateway.Usage](), storedAs[gateway.Warning](),
	storedAs[kube.Object](), storedAs[kube.Boundary](), storedAs[kube.Snapshot](), storedAs[kube.Translation](),
	storedAs[kube.Handled](),
	storedAs[raftstore.Peer](), storedAs[raftstore.Permissions](), storedAs[raftstore.Quorum](),
	storedAs[raftstore.Leader](), storedAs[raftstore.BackupInfo](), storedAs[raftstore.Copy](),
	storedAs[raftstore.Page](), storedAs[raftstore.LeaseInfo](), storedAs[raftstore.Notice](),
	storedAs[raftstore.Txn](), storedAs[raftstore.TxnResult](), storedAs[raftstore.Batch](),
	storedAs[raftstore.PeerTraffic](),
	storedAs[wal.Report](), storedAs[wal.Salvaged](),
	storedAs[ownRow](),
}

// ownRow is a program's type around values of the parts.
type ownRow struct {
	Policy   netpolicy.NetworkPolicy
	Policies map[int]netpolicy.ClusterPolicy
	Service  *clusterparts.Service
	Pods     []scheduler.Pod
	Nodes    []*scheduler.Node
	Budgets  []scheduler.Budget
}

// notValues are the types with exported fields that hold a running part or a callback, refer to a snapshot, or
// are only a part of some Stats.
var notValues = strings.Fields(`clusterparts.Event dns.View raftstore.Guest service.Allocator
	service.Allocation service.LoadBalancers netpolicy.Matrix netpolicy.Flows raftstore.DiscoveryStatus loop.Eviction
	raftstore.Histogram raftstore.Index proxy.Transport shards.Member shards.Owner`)

type storedType struct {
	reflect.Type
	putAndGet func(ctx context.Context, in any) (out any, err error)
}

func storedAs[T any]() storedType {
	return storedType{reflect.TypeFor[T](), func(ctx context.Context, in any) (any, error) {
		rows := table.NewOn[T](new(oneKey), "/rows/")
		if _, err := rows.Put(ctx, "k", in.(T)); err != nil {
			return nil, err
		}
		return orPanic(rows.Get(ctx, "k")).Value, nil
	}}
}

// oneKey is a store that keeps the last value.
type oneKey struct {
	table.Store
	kv raftstore.KV
}

func (s *oneKey) Put(_ context.Context, key string, value []byte, _ ...raftstore.WriteOption) (uint64, error) {
	s.kv = raftstore.KV{Key: key, Value: value}
	return 1, nil
}

func (s *oneKey) Get(context.Context, string, ...raftstore.ReadOption) (raftstore.KV, error) {
	return s.kv, nil
}

func TestValuesKeepTheirMeaningInATable(t *testing.T) {
	scale.Gate(t)

	for _, stored := range storedTypes {
		t.Run(stored.String(), func(t *testing.T) {
			parts := map[reflect.Type]bool{}
			collectTypes(stored.Type, parts)

			for seed := range scale.Seeds(t, 20) {
				g := &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
				storeChangingValue(t, stored, g, min(12*len(parts), 400))
			}
		})
	}
}

// storeChangingValue goes on from each changed value that the table has stored.
func storeChangingValue(t *testing.T, stored storedType, g *generator, changes int) {
	last := g.create(stored.Type)
	for range changes {
		g.mayBeRefused = false
		in := g.change(last)

		out, err := stored.putAndGet(t.Context(), in.Interface())
		if err != nil && !g.mayBeRefused {
			t.Fatalf("%+v is refused: %v", in, err)
		}
		if err != nil {
			continue
		}

		if err := validationError(in); err != nil {
			t.Fatalf("%+v is stored, but Validate says: %v", in, err)
		}
		if d := findDifference(in, reflect.ValueOf(out)); d != "" {
			t.Fatalf("%v%s", stored.Type, d)
		}

		last = in
	}
}

func collectTypes(t reflect.Type, into map[reflect.Type]bool) {
	if into[t] {
		return
	}

	into[t] = true
	switch kind := t.Kind(); {
	case leaves[t] != nil:
	case kind == reflect.Struct:
		for _, field := range exportedFields(t) {
			collectTypes(field.Type, into)
		}
	case kind == reflect.Map:
		collectTypes(t.Key(), into)
		collectTypes(t.Elem(), into)
	case kind == reflect.Pointer, kind == reflect.Slice:
		collectTypes(t.Elem(), into)
	}
}

// TestStoredTypesAreComplete reads the source, so that a new type cannot be forgotten.
func TestStoredTypesAreComplete(t *testing.T) {
	scale.Gate(t)

	reached, isRow, isReached := map[reflect.Type]bool{}, map[string]bool{}, map[string]bool{}
	for _, stored := range storedTypes {
		collectTypes(stored.Type, reached)
		isRow[stored.String()] = true
	}
	for typ := range reached {
		isReached[typ.String()] = true
	}

	isNoValue := regexp.MustCompile(`(Config|Options|Stats|Error)$`).MatchString
	for _, file := range parsePublicFiles(t) {
		for node := range ast.Preorder(file) {
			own, needsRow := declaredValue(node)
			name := file.Name.Name + "." + own
			if !ast.IsExported(own) || isNoValue(name) || slices.Contains(notValues, name) {
				continue
			}
			if !isReached[name] || needsRow && !isRow[name] {
				t.Errorf("add %s to storedTypes, or to notValues", name)
			}
		}
	}
}

// declaredValue returns the name of the type that node shows to hold data, or "". A type with a Validate method needs
// to be tried as a row of its own.
func declaredValue(node ast.Node) (name string, needsRow bool) {
	if f, ok := node.(*ast.FuncDecl); ok && f.Recv != nil && slices.Contains(valueMethods, f.Name.Name) {
		return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*"), f.Name.Name == "Validate"
	}

	spec, ok := node.(*ast.TypeSpec)
	if !ok || spec.Assign.IsValid() {
		return "", false
	}

	isExported := func(f *ast.Field) bool { return slices.ContainsFunc(f.Names, (*ast.Ident).IsExported) }
	switch typ := spec.Type.(type) {
	case *ast.MapType, *ast.ArrayType:
		return spec.Name.Name, false
	case *ast.StructType:
		if slices.ContainsFunc(typ.Fields.List, isExported) {
			return spec.Name.Name, false
		}
	}

	return "", false
}

var valueMethods = []string{"Validate", "UnmarshalJSON", "UnmarshalText"}

func parsePublicFiles(t *testing.T) (files []*ast.File) {
	isPart := regexp.MustCompile(`^(\.$|dns|membership|netpolicy|raftstore|scheduler|service)`).MatchString
	hasNoValues := regexp.MustCompile(`(internal|test|testdata|conformance|etcdapi|table)$`).MatchString

	err := fs.WalkDir(os.DirFS("../../.."), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (!isPart(name) || hasNoValues(name)):
			return fs.SkipDir
		case path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go"):
			return nil
		}

		file, err := parser.ParseFile(token.NewFileSet(), "../../../"+name, nil, parser.SkipObjectResolution)
		files = append(files, file)
		return err
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("%d files were read: %v", len(files), err)
	}

	return files
}
