package kubernetes

import (
	"context"
	"fmt"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
)

// The name of the objects that end a watch: one in each namespace, created after everything else.
const lastName = "the-last"

// The changes that a single watch has seen, by namespace and name of the object.
type watcher struct {
	seen map[string][]change
	err  error
	done chan struct{}
}

// Watches the ConfigMaps of one namespace or of all, from a revision on, until it has seen the given number of last
// objects. It never restarts: a watch that ends before is an error.
func watchMaps(ctx context.Context, client kubernetes.Interface, namespace, revision string, last int) (*watcher, error) {
	patience := int64(24 * 60 * 60)
	stream, err := client.CoreV1().ConfigMaps(namespace).Watch(ctx, metav1.ListOptions{
		ResourceVersion: revision, TimeoutSeconds: &patience,
	})
	if err != nil {
		return nil, err
	}
	w := &watcher{seen: map[string][]change{}, done: make(chan struct{})}
	go func() {
		defer close(w.done)
		defer stream.Stop()
		w.err = w.follow(stream, last)
	}()
	return w, nil
}

func (w *watcher) follow(stream watch.Interface, last int) error {
	reached := uint64(0)
	for event := range stream.ResultChan() {
		object, ok := event.Object.(*corev1.ConfigMap)
		if !ok {
			return fmt.Errorf("the watch has failed at revision %d: %+v", reached, event.Object)
		}
		revision, err := strconv.ParseUint(object.ResourceVersion, 10, 64)
		if err != nil {
			return err
		}
		if revision <= reached {
			return fmt.Errorf("revision %d came after %d: %+v", revision, reached, event)
		}
		reached = revision
		if object.Name == lastName {
			last--
			if last == 0 {
				return nil
			}
			continue
		}
		name := object.Namespace + "/" + object.Name
		w.seen[name] = append(w.seen[name], change{kind: event.Type, content: object.Data["content"], revision: revision})
	}
	return fmt.Errorf("the watch has ended at revision %d", reached)
}
