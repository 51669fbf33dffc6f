package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"

	"agentdrive/internal/broadcast"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	podPrefix = "ad-"
	idLabel   = "agentdrive/instance"
	// gvisorLabel keeps Settings.GVisor with the pod, which may outlive the setting.
	gvisorLabel = "agentdrive/gvisor"
	// vmLabel does the same for Settings.VM.
	vmLabel = "agentdrive/vm"
	// watchSeconds bounds how long a broken watch can go unnoticed.
	watchSeconds = 120
	// minGraceSeconds is the shortest grace period that waits for the kubelet.
	minGraceSeconds int64 = 1
)

// pod is what we keep of a Pod.
type pod struct {
	id            string // of its workload
	key           string // in its name and credential; it differs from id if a pool has made the pod
	pool          string // see poolLabel
	uid, version  string
	image         string
	node, hostIP  string
	ip, container string // container is "" unless it runs
	started       time.Time
	ended         string // why it will never run again
	waiting       string // why it does not run yet
	stuck         bool   // waiting is a failure
	gvisor, vm    bool
	overlay       bool
	deleted       bool
	graceEnds     time.Time // an evicted pod counts as running until then
}

// isFree reports whether the pod waits in a pool.
func (p *pod) isFree() bool { return p.pool != "" && p.id == p.key }

func (p *pod) isUnschedulable() bool { return p.hostIP == "" && p.waiting != "" }

func summarize(p *corev1.Pod) *pod {
	s := &pod{
		id: p.Labels[idLabel], key: p.Labels[idLabel], pool: p.Labels[poolLabel], uid: string(p.UID), image: p.Spec.Containers[0].Image,
		node: p.Spec.NodeName, hostIP: p.Status.HostIP, ip: p.Status.PodIP, gvisor: p.Labels[gvisorLabel] == "true",
		version: p.ResourceVersion, deleted: p.DeletionTimestamp != nil, vm: p.Labels[vmLabel] == "true", overlay: p.Labels[overlayLabel] == "true",
	}
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			s.waiting = c.Message
		}
	}
	for _, c := range p.Status.ContainerStatuses {
		switch state := c.State; {
		case c.Name != containerName: // injected by a webhook
		case state.Running != nil && s.ip != "":
			_, s.container, _ = strings.Cut(c.ContainerID, "://")
			s.started = state.Running.StartedAt.Time
		case state.Terminated != nil:
			s.ended = strings.TrimSpace(fmt.Sprintf("its container exited with code %d (%s)\n%s",
				state.Terminated.ExitCode, state.Terminated.Reason, state.Terminated.Message))
		case state.Waiting != nil:
			s.waiting = strings.TrimSpace(state.Waiting.Reason + " " + state.Waiting.Message)
			s.stuck = state.Waiting.Reason != "ContainerCreating" && state.Waiting.Reason != "PodInitializing" && state.Waiting.Reason != "ErrImagePull"
		}
	}
	if p.Status.Phase == corev1.PodFailed || p.Status.Phase == corev1.PodSucceeded {
		s.ended = cmp.Or(p.Status.Message, s.ended, "its pod has ended")
	} else if p.DeletionTimestamp != nil {
		s.ended = "its pod was deleted or evicted"
		if grace := p.DeletionGracePeriodSeconds; s.container != "" && grace != nil && *grace > minGraceSeconds {
			s.graceEnds = p.DeletionTimestamp.Time
		}
	}
	return s
}

// pods are the pods of workloads: the API, and a cache that follows it.
type pods struct {
	client    *rest.RESTClient
	namespace string

	mu        sync.Mutex
	byID      map[string]*pod
	keys      map[string]string // of the pods that workloads have taken from a pool, by ID
	owners    map[string]string // the inverse
	withdrawn map[string]bool   // by UID: pods of a pool that are being deleted
	conns     map[*podConn]struct{}
	changed   broadcast.Signal
}

// newPods registers only the core types: the generated clients would link all API groups.
func newPods(config *rest.Config, namespace string) (*pods, error) {
	scheme := runtime.NewScheme()
	if err := corev1.AddToScheme(scheme); err != nil {
		return nil, err
	}
	config.APIPath, config.GroupVersion, config.QPS, config.Burst = "/api", &corev1.SchemeGroupVersion, 200, 400
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	config.ContentType = runtime.ContentTypeProtobuf
	client, err := rest.RESTClientFor(config)
	return &pods{
		client: client, namespace: namespace, conns: map[*podConn]struct{}{},
		keys: map[string]string{}, owners: map[string]string{}, withdrawn: map[string]bool{},
	}, err
}

func (p *pods) request(verb string) *rest.Request {
	return p.client.Verb(verb).Namespace(p.namespace).Resource("pods")
}

// apiError keeps the API server's text, which names quotas and admission rules.
func apiError(err error) error {
	switch {
	case err == nil:
		return nil
	case apierrors.IsInvalid(err):
		return errs.E("", errs.Invalid, "Kubernetes: "+err.Error(), nil)
	}
	return errs.E("", errs.Unavailable, "Kubernetes: "+err.Error(), nil)
}

// get asks the API server. It returns nil if there is no such pod.
func (p *pods) get(ctx context.Context, id string) (*pod, error) {
	var found corev1.Pod
	if err := p.request("GET").Name(podPrefix + p.keyOf(id)).Do(ctx).Into(&found); apierrors.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, apiError(err)
	}
	s := summarize(&found)
	s.id = id
	return s, nil
}

func (p *pods) keyOf(id string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.keys[id], id)
}

// store needs p.mu.
func (p *pods) store(s *pod) {
	s.id = cmp.Or(p.owners[s.key], s.key)
	if key, claimed := p.keys[s.id]; claimed && key != s.key { // its previous pod, or one that a deposed leader created
		s.id = s.uid
	}
	p.byID[s.id] = s
}

// forget needs p.mu.
func (p *pods) forget(uid string) {
	delete(p.withdrawn, uid)
	maps.DeleteFunc(p.byID, func(_ string, s *pod) bool { return s.uid == uid })
}

func (p *pods) label(ctx context.Context, to *pod, labels map[string]string) error {
	patch, err := json.Marshal(metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{UID: types.UID(to.uid), Labels: labels}})
	if err != nil {
		return err
	}
	return apiError(p.client.Patch(types.MergePatchType).Namespace(p.namespace).Resource("pods").Name(podPrefix + to.key).Body(patch).Do(ctx).Error())
}

func (p *pods) create(ctx context.Context, spec *corev1.Pod) (*pod, error) {
	var created corev1.Pod
	if err := p.request("POST").Body(spec).Do(ctx).Into(&created); err != nil {
		return nil, apiError(err)
	}
	return summarize(&created), nil
}

// delete never hits a later pod of the same name. The workload has had its grace period.
func (p *pods) delete(ctx context.Context, old *pod) error {
	options := &metav1.DeleteOptions{GracePeriodSeconds: new(minGraceSeconds), Preconditions: &metav1.Preconditions{UID: new(types.UID(old.uid))}}
	if old.isFree() { // a later leader labels it before a workload boots in it
		options.Preconditions.ResourceVersion = &old.version
	}
	err := p.request("DELETE").Name(podPrefix + old.key).Body(options).Do(ctx).Error()
	if apierrors.IsNotFound(err) || apierrors.IsConflict(err) {
		return nil
	}
	return apiError(err)
}

func (p *pods) cached(id string) (*pod, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.byID[id], p.changed.Next()
}

// all returns the pods of workloads.
func (p *pods) all() []*pod { return p.matching(func(s *pod) bool { return !s.isFree() }) }

func (p *pods) matching(match func(*pod) bool) []*pod {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(p.byID)), func(s *pod) bool { return !match(s) })
}

func (p *pods) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
	for c := range p.conns {
		c.closeIfOrphaned()
	}
	p.changed.Notify()
}

// await returns a pod once it satisfies done, or nil once it is gone. With an
// error it returns the last state that it saw.
func (p *pods) await(ctx context.Context, last *pod, done func(*pod) bool) (*pod, error) {
	for {
		now, changed := p.cached(last.id)
		if now != nil && now.uid == last.uid {
			last = now
			if done(now) {
				return now, nil
			}
		} else if now, err := p.get(ctx, last.id); err != nil {
			return last, err
		} else if now == nil || now.uid != last.uid {
			return nil, nil
		}
		select {
		case <-changed:
		case <-time.After(time.Second):
		case <-ctx.Done():
			return last, ctx.Err()
		}
	}
}

// list fills the cache and returns the version from which to watch.
func (p *pods) list(ctx context.Context) (version string, err error) {
	var listed []*pod
	for next := ""; ; {
		var page corev1.PodList
		if err := p.request("GET").Param("labelSelector", idLabel).Param("limit", "500").Param("continue", next).Do(ctx).Into(&page); err != nil {
			return "", apiError(err)
		}
		for i := range page.Items {
			listed = append(listed, summarize(&page.Items[i]))
		}
		if next = page.Continue; next == "" {
			p.update(func() {
				p.byID = map[string]*pod{}
				for _, s := range listed {
					p.store(s)
				}
			})
			return page.ResourceVersion, nil
		}
	}
}

// follow keeps the cache up to date until ctx ends.
func (p *pods) follow(ctx context.Context, version string, log *slog.Logger) {
	for ctx.Err() == nil {
		var err error
		if version == "" {
			version, err = p.list(ctx)
		} else {
			version, err = p.watch(ctx, version)
		}
		if err != nil && ctx.Err() == nil {
			log.Warn("cannot watch pods; will retry", "err", err)
			_ = retry.Sleep(ctx, time.Second)
		}
	}
}

func (p *pods) watch(ctx context.Context, version string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, (watchSeconds+10)*time.Second)
	defer cancel()
	w, err := p.request("GET").Param("watch", "true").Param("labelSelector", idLabel).Param("resourceVersion", version).
		Param("allowWatchBookmarks", "true").Param("timeoutSeconds", fmt.Sprint(watchSeconds)).Watch(ctx)
	if err != nil {
		return "", err
	}
	defer w.Stop()
	for event := range w.ResultChan() {
		changed, ok := event.Object.(*corev1.Pod)
		if !ok {
			return "", apierrors.FromObject(event.Object)
		}
		switch version = changed.ResourceVersion; event.Type {
		case watch.Added, watch.Modified:
			p.update(func() { p.store(summarize(changed)) })
		case watch.Deleted:
			p.update(func() { p.forget(string(changed.UID)) })
		}
	}
	_ = retry.Sleep(ctx, 100*time.Millisecond) // a refused connection also looks like an empty watch
	return version, nil
}
