package apitest_test

import (
	"context"
	"fmt"
	"log"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
)

// A cluster without controllers starts with a role as a Go value, and a user has only that role.
func ExampleEnv_AddUser() {
	role := &rbacv1.ClusterRole{
		ObjectMeta: metav1.ObjectMeta{Name: "reader"},
		Rules: []rbacv1.PolicyRule{
			{APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"list"}},
		},
	}
	binding := &rbacv1.ClusterRoleBinding{
		ObjectMeta: metav1.ObjectMeta{Name: "readers"},
		RoleRef:    rbacv1.RoleRef{Kind: "ClusterRole", Name: "reader"},
		Subjects:   []rbacv1.Subject{{Kind: "Group", Name: "readers"}},
	}

	env, err := apitest.Open(apitest.Config{
		Controllers: &apitest.Controllers{},
		Objects:     []runtime.Object{role, binding},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer env.Close()

	ctx := context.Background()
	config, err := env.AddUser(ctx, "ann", "readers")
	if err != nil {
		log.Fatal(err)
	}

	client := dynamic.NewForConfigOrDie(config)
	for _, resource := range []string{"pods", "secrets"} {
		_, err := client.Resource(corev1.SchemeGroupVersion.WithResource(resource)).List(ctx, metav1.ListOptions{})
		fmt.Println(resource, "allowed:", err == nil)
	}

	// Output:
	// pods allowed: true
	// secrets allowed: false
}
