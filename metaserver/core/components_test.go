package core

import (
	"reflect"
	"testing"
)

// A component may refer only to those that are declared before it, and never to the Server.
func TestComponentsPointOneWay(t *testing.T) {
	forbidden := map[reflect.Type]bool{reflect.TypeFor[*Server](): true, reflect.TypeFor[*components](): true}
	for c := range reflect.TypeFor[components]().Fields() {
		forbidden[c.Type] = true
	}
	for c := range reflect.TypeFor[components]().Fields() {
		for field := range c.Type.Elem().Fields() {
			if forbidden[field.Type] {
				t.Errorf("%v refers to %v, which is not below it", c.Type, field.Type)
			}
		}
		delete(forbidden, c.Type)
	}
}
