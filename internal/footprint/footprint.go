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
	l := layoutOf(reflect.TypeFor[T]())
	return func(value *T) int { return l.measure(unsafe.Pointer(value), 1) }
}

// layout says where the values of a type have slices.
type layout struct {
	size   int // of a value, in bytes
	slices []sliceField
	nested []nestedField // the slices whose elements have slices
}

// sliceField is a slice in a value.
type sliceField struct {
	offset      uintptr // from the start of the value, in bytes
	elementSize int     // in bytes
}

// nestedField is a slice in a value, with the layout of its elements.
type nestedField struct {
	offset  uintptr // from the start of the value, in bytes
	element *layout
}

func layoutOf(t reflect.Type) *layout {
	l := &layout{size: int(t.Size())}
	l.add(t, 0)
	return l
}

// add adds the slices of a type whose value begins at offset.
func (l *layout) add(t reflect.Type, offset uintptr) {
	switch t.Kind() {
	case reflect.Slice:
		element := layoutOf(t.Elem())
		l.slices = append(l.slices, sliceField{offset: offset, elementSize: element.size})
		if len(element.slices) > 0 {
			l.nested = append(l.nested, nestedField{offset: offset, element: element})
		}
	case reflect.Struct:
		for field := range t.Fields() {
			l.add(field.Type, offset+field.Offset)
		}
	}
}

// measure returns the bytes in the slices of an array of count values.
func (l *layout) measure(array unsafe.Pointer, count int) (bytes int) {
	end := uintptr(count * l.size)
	step := uintptr(l.size)

	for _, field := range l.slices {
		for offset := field.offset; offset < end; offset += step {
			bytes += cap(sliceAt(array, offset)) * field.elementSize
		}
	}

	for _, field := range l.nested {
		for offset := field.offset; offset < end; offset += step {
			if slice := sliceAt(array, offset); cap(slice) > 0 {
				bytes += field.element.measure(unsafe.Pointer(unsafe.SliceData(slice)), cap(slice))
			}
		}
	}
	return bytes
}

// sliceAt returns a slice of any type as bytes. Its pointer and its capacity are stored in the same way for all types.
func sliceAt(value unsafe.Pointer, offset uintptr) []byte {
	return *(*[]byte)(unsafe.Add(value, offset))
}
