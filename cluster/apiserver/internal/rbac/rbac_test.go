package rbac

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// lab has an Authorizer with the default roles, their aggregation, and no other admission.
type lab struct {
	*Authorizer
	t       *testing.T
	catalog kube.Catalog
}

func inLab(t *testing.T, test func(l lab)) {
	synctest.Test(t, func(t *testing.T) {
		l := lab{t: t, catalog: builtin.NewCatalog()}
		nodes, err := cluster.Local(t.Context(), cluster.LocalConfig{Nodes: 1, InMemory: true})
		l.check(err)
		defer nodes.Close()

		store := nodes.Node("n1").Store
		r := &registry.Registry{Store: storage.New(store)}
		l.Authorizer = New(r, l.catalog)
		r.Validate = append(r.Validate, l.RefuseEscalation)
		_, err = store.Update(t.Context(), l.PutDefaultsTx)
		l.check(err)

		var loops sync.WaitGroup
		ctx, cancel := context.WithCancel(t.Context())
		defer loops.Wait()
		defer cancel()

		loops.Go(func() { _ = r.Follow(ctx) })
		loops.Go(func() { _ = l.AggregateRoles(ctx, store) })
		synctest.Wait()
		test(l)
	})
}

func (l lab) check(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// write creates or replaces the object "Kind namespace/name", whose other members are YAML.
func (l lab) write(opts kube.Options, kindAndName, members string) error {
	kind, key, _ := strings.Cut(kindAndName, " ")
	t, name := l.catalog.Kind(rbacv1.GroupName, kind), kube.ParseName(key)
	data, err := yaml.YAMLToJSON([]byte("{" + members + "}"))
	l.check(err)

	_, err = l.registry.Put(l.t.Context(), t, name, opts, func(*kube.Object) (*kube.Object, error) {
		o, err := kube.Decode(data)
		l.check(err)
		o.SetGroupVersionKind(t.GroupVersionKind)
		_, err = t.Normalize(o)
		return o, err
	})

	return err
}

func (l lab) store(kindAndName, members string) {
	l.t.Helper()
	l.check(l.write(kube.Options{}, kindAndName, members))
	time.Sleep(time.Second) // for the aggregation
}

func binds(role, user string) string {
	kind, name, _ := strings.Cut(role, " ")
	return "roleRef: {kind: " + kind + ", name: " + name + "}, subjects: [{kind: User, name: " + user + "}]"
}

// may takes "verb resource[.group][/subresource] [namespace [name]]" with "-" for no namespace, or "verb /path".
func (l lab) may(u kube.User, request string) bool {
	l.t.Helper()
	words := append(strings.Fields(request), "", "")
	q := &kube.Request{User: u, Verb: words[0], Path: words[1], Namespace: strings.Trim(words[2], "-"), Name: words[3]}
	if !strings.HasPrefix(q.Path, "/") {
		q.Resource, q.Subresource, _ = strings.Cut(words[1], "/")
		q.Resource, q.Group, _ = strings.Cut(q.Resource, ".")
	}

	err := l.Authorize(l.t.Context(), q)
	if err != nil && kube.StatusOf(err).Code != http.StatusForbidden {
		l.t.Fatal(err)
	}

	return err == nil
}

func user(name string, groups ...string) kube.User {
	return kube.User{Name: name, Groups: append(groups, authn.Authenticated)}
}

func TestAuthorize(t *testing.T) {
	inLab(t, func(l lab) {
		for _, role := range []string{"view", "edit", "admin"} {
			l.store("RoleBinding shop/"+role, binds("ClusterRole "+role, role))
		}

		l.store("Role shop/one", "rules: [{verbs: [get], apiGroups: [''], resources: [secrets], resourceNames: [db]}]")
		l.store("RoleBinding shop/one", binds("Role one", "ann"))
		l.store("RoleBinding shop/all", binds("ClusterRole cluster-admin", "owner"))
		l.store("RoleBinding shop/dangling", binds("Role missing", "bob"))

		stranger := kube.User{Name: authn.Anonymous, Groups: []string{authn.Unauthenticated}}
		for _, row := range []struct {
			user             kube.User
			allowed, refused string
		}{
			{user("root", authn.Masters), "delete nodes, post /anything", ""},
			{user("view"), "list pods shop, get pods/log shop", "list pods, list pods bank, get secrets shop, create pods/exec shop"},
			{user("edit"), "get secrets shop, patch deployments.apps/scale shop, list pods shop", "create roles." + rbacv1.GroupName + " shop, update pods/status shop"},
			{user("admin"), "create roles." + rbacv1.GroupName + " shop, create pods shop", "update resourcequotas shop, delete namespaces shop shop"},
			{user("ann"), "get secrets shop db", "get secrets shop other, list secrets shop, get secrets bank db"},
			{user("owner"), "escalate things.example.com shop", "get nodes, get /metrics"},
			{user("bob"), "get /apis/apps, create selfsubjectreviews.authentication.k8s.io", "get pods shop, post /apis, get /openid/v1/jwks"},
			{user("pod", "system:serviceaccounts"), "get /openid/v1/jwks", "get /openid/v1/other"},
			{stranger, "", "get /api, get /openid/v1/jwks"},
		} {
			for requests, want := range map[string]bool{row.allowed: true, row.refused: false} {
				for _, request := range strings.FieldsFunc(requests, func(r rune) bool { return r == ',' }) {
					if l.may(row.user, request) != want {
						l.t.Errorf("%s may %s: want %v", row.user.Name, request, want)
					}
				}
			}
		}

		_, _, err := l.registry.Delete(l.t.Context(), l.roles, kube.ParseName("shop/one"), kube.Options{},
			metav1.DeleteOptions{})
		if err != nil || l.may(user("ann"), "get secrets shop db") {
			l.t.Errorf("a role that is deleted still holds: %v", err)
		}
	})
}

func TestAggregatesFollowTheirParts(t *testing.T) {
	inLab(t, func(l lab) {
		roles := []string{"view", "edit", "admin"}
		for _, role := range roles {
			l.store("ClusterRoleBinding "+role, binds("ClusterRole "+role, role))
		}

		for _, row := range [][2]string{
			{"view", "view edit admin"}, {"admin", "admin"}, {"edit", "edit admin"}, {"none", ""},
		} {
			l.store("ClusterRole part", "metadata: {labels: {"+aggregateTo+row[0]+": 'true'}}, "+
				"rules: [{verbs: [get], apiGroups: [example.com], resources: [things]}]")

			for _, role := range roles {
				if got := l.may(user(role), "get things.example.com"); got != strings.Contains(row[1], role) {
					l.t.Errorf("with a part of %s, %s has its rule: %v", row[0], role, got)
				}
			}
		}
	})
}

func TestRefuseEscalation(t *testing.T) {
	const (
		pods      = "{verbs: [get, list], apiGroups: [''], resources: [pods]}"
		secrets   = "rules: [{verbs: [get], apiGroups: [''], resources: [secrets]}]"
		aggregate = "aggregationRule: {clusterRoleSelectors: [{matchLabels: {a: b}}]}"
		group     = "apiGroups: [" + rbacv1.GroupName + "]"
	)

	inLab(t, func(l lab) {
		l.store("ClusterRole secrets", secrets)
		l.store("ClusterRole pods", "rules: ["+pods+"]")
		l.store("RoleBinding shop/ann", binds("ClusterRole pods", "ann"))
		l.store("ClusterRole binder",
			"rules: [{verbs: [bind], "+group+", resources: [clusterroles], resourceNames: [secrets]}]")
		l.store("RoleBinding shop/binder", binds("ClusterRole binder", "binder"))
		l.store("ClusterRole escalator", "rules: [{verbs: [escalate], "+group+", resources: [roles]}]")
		l.store("ClusterRoleBinding escalator", binds("ClusterRole escalator", "escalator"))
		l.store("ClusterRoleBinding all", binds("ClusterRole cluster-admin", "all"))

		for _, row := range []struct {
			user, object, members string
			want                  int32
		}{
			{"ann", "Role shop/r", "rules: [" + pods + "]", 0},
			{"ann", "Role bank/r", "rules: [" + pods + "]", 403},
			{"ann", "ClusterRole r", "rules: [" + pods + "]", 403},
			{"ann", "Role shop/r", secrets, 403},
			{"ann", "Role shop/r", "rules: [{verbs: ['*'], apiGroups: [''], resources: [pods]}]", 403},
			{"ann", "RoleBinding shop/b", binds("ClusterRole pods", "bob"), 0},
			{"ann", "RoleBinding shop/b", binds("ClusterRole secrets", "bob"), 403},
			{"ann", "RoleBinding shop/b", binds("Role later", "bob"), 404},
			{"ann", "ClusterRoleBinding b", binds("ClusterRole pods", "bob"), 403},
			{"ann", "ClusterRole secrets", "metadata: {annotations: {a: b}}, " + secrets, 0},
			{"ann", "ClusterRole secrets", "metadata: {labels: {" + aggregateTo + "view: 'true'}}, " + secrets, 403},
			{"ann", "ClusterRole r", aggregate, 403},
			{"all", "ClusterRole r", aggregate, 0},
			{"binder", "RoleBinding shop/b", binds("ClusterRole secrets", "bob"), 0},
			{"binder", "RoleBinding bank/b", binds("ClusterRole secrets", "bob"), 403},
			{"binder", "RoleBinding shop/b", binds("ClusterRole pods", "bob"), 403},
			{"binder", "Role shop/r", secrets, 403},
			{"escalator", "Role shop/r", secrets, 0},
			{"escalator", "ClusterRole r", secrets, 403},
			{"escalator", "RoleBinding shop/b", binds("ClusterRole secrets", "bob"), 403},
		} {
			err := l.write(kube.Options{User: user(row.user), DryRun: true}, row.object, row.members)
			if (err == nil) != (row.want == 0) || err != nil && kube.StatusOf(err).Code != row.want {
				l.t.Errorf("%v: got %v", row, err)
			}
		}
	})
}

func TestImpersonationNeedsARoleForEachPart(t *testing.T) {
	inLab(t, func(l lab) {
		l.store("RoleBinding shop/edit", binds("ClusterRole edit", "editor"))
		l.store("ClusterRole deputy",
			"rules: [{verbs: [impersonate], apiGroups: [''], resources: [users, groups], resourceNames: [bob, dev]}]")
		l.store("ClusterRoleBinding deputy", binds("ClusterRole deputy", "deputy"))

		for _, row := range []struct {
			by, as, header, value string
			want                  bool
		}{
			{"deputy", "bob", "", "", true},
			{"deputy", "bob", "Impersonate-Group", "dev", true},
			{"deputy", "bob", "Impersonate-Group", authn.Masters, false},
			{"deputy", "bob", "Impersonate-Uid", "7", false},
			{"deputy", "bob", "Impersonate-Extra-Scopes", "all", false},
			{"deputy", "ann", "", "", false},
			{"editor", authn.AccountPrefix + "shop:app", "", "", true},
			{"editor", authn.AccountPrefix + "bank:app", "", "", false},
			{"editor", authn.AccountPrefix + "shop:app", "Impersonate-Group", "dev", false},
			{"editor", "bob", "", "", false},
		} {
			header := http.Header{"Impersonate-User": {row.as}, row.header: {row.value}}
			_, needed, err := authn.Impersonate(header, user(row.by))
			l.check(err)

			isAllowed := true
			for _, q := range needed {
				isAllowed = isAllowed && l.Authorize(l.t.Context(), q) == nil
			}
			if isAllowed != row.want {
				l.t.Errorf("%v: got %v", row, isAllowed)
			}
		}
	})
}
