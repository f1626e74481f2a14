// Package footprint measures the memory that the slices of a struct hold, including unexported ones.
//
// A pool must not keep objects that have grown large (go.dev/issue/23199). For a buffer, cap tells that. But the
// messages of fasthttp consist of hundreds of private buffers, and their content says nothing about their capacity.
//
// The package finds the slices of a type once, by reflection, so it depends on no field names. It then reads them
// through unsafe pointers, because it runs several times for each request. It never writes.
package footprint

import (
	"reflect"
	"unsafe"
)

// Func returns a function that adds up the capacity of all slices in a T, in bytes. It includes nested structs, and the
// elements of slices up to their capacity. It follows no strings, arrays, pointers, maps or interfaces, and slices that
// share memory count twice. T must not contain a slice of itself.
func Func[T any]() func(*T) int {
	fields := findSlices(reflect.TypeFor[T](), 0)
	return func(value *T) int { return measure(unsafe.Pointer(value), fields) }
}

// sliceField says where a value has a slice.
type sliceField struct {
	offset      uintptr      // from the start of the value, in bytes
	elementSize int          // in bytes
	nested      []sliceField // the slices of each element
}

// findSlices returns the slices of a type whose value begins at offset.
func findSlices(t reflect.Type, offset uintptr) (fields []sliceField) {
	switch t.Kind() {
	case reflect.Slice:
		fields = append(fields, sliceField{
			offset:      offset,
			elementSize: int(t.Elem().Size()),
			nested:      findSlices(t.Elem(), 0),
		})
	case reflect.Struct:
		for field := range t.Fields() {
			fields = append(fields, findSlices(field.Type, offset+field.Offset)...)
		}
	}
	return fields
}

func measure(value unsafe.Pointer, fields []sliceField) (bytes int) {
	for i := range fields {
		field := &fields[i]

		// The pointer and the capacity of a slice are stored in the same way for all element types.
		slice := *(*[]byte)(unsafe.Add(value, field.offset))
		bytes += cap(slice) * field.elementSize
		if field.nested == nil {
			continue
		}

		elements := unsafe.Pointer(unsafe.SliceData(slice))
		for j := range cap(slice) {
			bytes += measure(unsafe.Add(elements, j*field.elementSize), field.nested)
		}
	}
	return bytes
}
