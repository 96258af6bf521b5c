// Package v1 has the kind Site.
package v1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

var GroupVersion = schema.GroupVersion{Group: "web.example.com", Version: "v1"}

func AddToScheme(s *runtime.Scheme) error {
	s.AddKnownTypes(GroupVersion, &Site{}, &SiteList{})
	metav1.AddToGroupVersion(s, GroupVersion)
	return nil
}

// Site is a web server under a host name.
type Site struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitzero"`

	Spec   SiteSpec   `json:"spec"`
	Status SiteStatus `json:"status,omitzero"`
}

type SiteSpec struct {
	Image    string `json:"image"`
	Host     string `json:"host,omitempty"`
	Replicas int32  `json:"replicas,omitempty"`
}

type SiteStatus struct {
	Ready   int32 `json:"ready"`
	Stalled bool  `json:"stalled"`
}

type SiteList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitzero"`

	Items []Site `json:"items"`
}

func (s *Site) DeepCopy() *Site {
	return &Site{s.TypeMeta, *s.ObjectMeta.DeepCopy(), s.Spec, s.Status}
}

func (s *Site) DeepCopyObject() runtime.Object { return s.DeepCopy() }

func (l *SiteList) DeepCopyObject() runtime.Object {
	copied := &SiteList{TypeMeta: l.TypeMeta, ListMeta: *l.ListMeta.DeepCopy()}
	for _, s := range l.Items {
		copied.Items = append(copied.Items, *s.DeepCopy())
	}
	return copied
}
