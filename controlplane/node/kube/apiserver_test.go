package kube

import (
	"crypto/rand"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"

	"agentdrive/internal/testing/testnet"
)

const testNamespace = "workloads"

var podsResource = corev1.Resource("pods")

// apiServer is the part of a Kubernetes API server that keeps the pods of one namespace.
// A deleted pod stays until the test, as its kubelet, calls remove.
type apiServer struct {
	*httptest.Server
	t       *testing.T
	decoder runtime.Decoder

	mu      sync.Mutex
	pods    map[string]*corev1.Pod
	events  []podEvent // the resource version of each is its index plus one
	oldest  int        // watches from an earlier version have expired
	changed chan struct{}
	refusal *apierrors.StatusError // of new pods
	images  appsv1.DaemonSet       // as last applied
}

type podEvent struct {
	Type   watch.EventType `json:"type"`
	Object runtime.Object  `json:"object"`
}

func newAPIServer(t *testing.T) *apiServer {
	scheme := runtime.NewScheme()
	check(t, corev1.AddToScheme(scheme))
	s := &apiServer{
		t: t, decoder: serializer.NewCodecFactory(scheme).UniversalDeserializer(),
		pods: map[string]*corev1.Pod{}, changed: make(chan struct{}),
	}
	const path = "/api/v1/namespaces/" + testNamespace + "/pods"
	mux := http.NewServeMux()
	for pattern, answer := range map[string]func(*http.Request) (runtime.Object, *apierrors.StatusError){
		"GET " + path: s.list, "POST " + path: s.create,
		"GET " + path + "/{name}": s.get, "DELETE " + path + "/{name}": s.delete, "PATCH " + path + "/{name}": s.label,
		"PATCH /apis/apps/v1/namespaces/" + testNamespace + "/daemonsets/images": s.applyImages,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			if r.FormValue("watch") == "true" {
				s.watch(w, r)
				return
			}
			s.mu.Lock()
			defer s.mu.Unlock()
			object, err := answer(r)
			if err != nil {
				w.WriteHeader(int(err.ErrStatus.Code))
				object = statusOf(err)
			}
			json.NewEncoder(w).Encode(object)
		})
	}
	s.Server = testnet.NewUnstartedServer(t, mux)
	s.Start()
	return s
}

func kind(name string) metav1.TypeMeta { return metav1.TypeMeta{APIVersion: "v1", Kind: name} }

func statusOf(err *apierrors.StatusError) *metav1.Status {
	status := err.Status()
	status.TypeMeta = kind("Status")
	return &status
}

func (s *apiServer) decode(r *http.Request, into runtime.Object) {
	body, err := io.ReadAll(r.Body)
	if err == nil {
		err = runtime.DecodeInto(s.decoder, body, into)
	}
	if err != nil {
		s.t.Errorf("%s %s: %v", r.Method, r.URL, err)
	}
}

func (s *apiServer) get(r *http.Request) (runtime.Object, *apierrors.StatusError) {
	p := s.pods[r.PathValue("name")]
	if p == nil {
		return nil, apierrors.NewNotFound(podsResource, r.PathValue("name"))
	}
	return p, nil
}

// list returns one pod on each page, as a server may.
func (s *apiServer) list(r *http.Request) (runtime.Object, *apierrors.StatusError) {
	page := &corev1.PodList{TypeMeta: kind("PodList")}
	page.ResourceVersion = strconv.Itoa(len(s.events))
	for _, name := range slices.Sorted(maps.Keys(s.pods)) {
		_, selected := s.pods[name].Labels[r.FormValue("labelSelector")]
		if selected && name > r.FormValue("continue") {
			page.Items, page.Continue = []corev1.Pod{*s.pods[name]}, name
			break
		}
	}
	return page, nil
}

func (s *apiServer) create(r *http.Request) (runtime.Object, *apierrors.StatusError) {
	p := new(corev1.Pod)
	s.decode(r, p)
	if s.refusal != nil {
		return nil, s.refusal
	}
	if s.pods[p.Name] != nil {
		return nil, apierrors.NewAlreadyExists(podsResource, p.Name)
	}
	p.TypeMeta, p.UID = kind("Pod"), types.UID(rand.Text())
	s.publish(watch.Added, p)
	return p, nil
}

func (s *apiServer) delete(r *http.Request) (runtime.Object, *apierrors.StatusError) {
	if _, err := s.get(r); err != nil {
		return nil, err
	}
	p := s.pods[r.PathValue("name")].DeepCopy()
	var options metav1.DeleteOptions
	s.decode(r, &options)
	if g := options.GracePeriodSeconds; g == nil || *g != 1 {
		s.t.Errorf("pod %s must be deleted with a grace period of 1 s: 0 does not wait for the kubelet, and its own has passed", p.Name)
	}
	p.DeletionGracePeriodSeconds = options.GracePeriodSeconds
	if c := options.Preconditions; c != nil && c.UID != nil && *c.UID != p.UID {
		return nil, apierrors.NewConflict(podsResource, p.Name, io.EOF)
	}
	p.DeletionTimestamp = new(metav1.Now())
	s.publish(watch.Modified, p)
	return p, nil
}

func (s *apiServer) label(r *http.Request) (runtime.Object, *apierrors.StatusError) {
	if _, err := s.get(r); err != nil {
		return nil, err
	}
	p := s.pods[r.PathValue("name")].DeepCopy()
	if err := json.NewDecoder(r.Body).Decode(p); err != nil || r.Header.Get("Content-Type") != string(types.MergePatchType) {
		s.t.Errorf("%s is no merge patch: %v", r.URL, err)
	}
	s.publish(watch.Modified, p)
	return p, nil
}

func (s *apiServer) applyImages(r *http.Request) (runtime.Object, *apierrors.StatusError) {
	decoder := json.NewDecoder(r.Body)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&s.images); err != nil || s.images.Kind != "DaemonSet" ||
		r.Header.Get("Content-Type") != string(types.ApplyPatchType) || r.FormValue("fieldManager") == "" {
		s.t.Errorf("%s is no server-side apply: %v", r.URL, err)
	}
	return &s.images, nil
}

func (s *apiServer) watch(w http.ResponseWriter, r *http.Request) {
	version, _ := strconv.Atoi(r.FormValue("resourceVersion"))
	for out := json.NewEncoder(w); ; {
		s.mu.Lock()
		events, expired, changed := s.events[version:], version < s.oldest, s.changed
		s.mu.Unlock()
		if expired {
			out.Encode(podEvent{watch.Error, statusOf(apierrors.NewResourceExpired("too old resource version"))})
			return
		}
		for _, event := range events {
			out.Encode(event)
			version++
		}
		w.(http.Flusher).Flush()
		select {
		case <-changed:
		case <-r.Context().Done():
			return
		}
	}
}

// publish stores a pod, which must not change afterward. It needs s.mu.
func (s *apiServer) publish(event watch.EventType, p *corev1.Pod) {
	p.ResourceVersion = strconv.Itoa(len(s.events) + 1)
	s.events = append(s.events, podEvent{event, p})
	s.pods[p.Name] = p
	if event == watch.Deleted {
		delete(s.pods, p.Name)
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// pod returns the pod of a workload, or nil.
func (s *apiServer) pod(id string) *corev1.Pod {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pods[podPrefix+id]
}

func (s *apiServer) setStatus(id string, status corev1.PodStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.pods[podPrefix+id].DeepCopy()
	p.Status = status
	s.publish(watch.Modified, p)
}

func (s *apiServer) remove(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publish(watch.Deleted, s.pods[podPrefix+id].DeepCopy())
}

// removeUnseen removes a pod, and compacts the event away before any watch has sent it.
func (s *apiServer) removeUnseen(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publish(watch.Deleted, s.pods[podPrefix+id].DeepCopy())
	s.oldest = len(s.events)
}

func (s *apiServer) refuse(err *apierrors.StatusError) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusal = err
}
