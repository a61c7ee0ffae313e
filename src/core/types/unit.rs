//! Macros for the types that wrap one number in a unit.

/// Implements operators for a value and for a reference to it.
macro_rules! operators {
    ($($operator:ident::$method:ident($left:ident: $Left:ty, $right:ident: $Right:ty) -> $Output:ty = $result:expr;)*) => {$(
        impl $operator<$Right> for $Left {
            type Output = $Output;
            #[inline]
            fn $method(self, $right: $Right) -> $Output {
                let $left = self;
                $result
            }
        }

        impl $operator<$Right> for &$Left {
            type Output = $Output;
            #[inline]
            fn $method(self, $right: $Right) -> $Output {
                (*self).$method($right)
            }
        }
    )*};
}

/// Makes units print as their number, and convert to and from it.
macro_rules! plain_number {
    ($($Unit:ident),*) => {$(
        impl fmt::Debug for $Unit {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl fmt::Display for $Unit {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<u64> for $Unit {
            fn from(number: u64) -> Self {
                Self(number)
            }
        }

        impl From<$Unit> for u64 {
            fn from(unit: $Unit) -> Self {
                unit.0
            }
        }
    )*};
}
