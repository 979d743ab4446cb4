//! Turns the rows of the table into [`Call`](crate::call::Call)s.

/// Defines `CALLS` and `find`, and implements `AnyRequest` for each request.
macro_rules! calls {
    (
        built { $(
            $call:ident $method:ident($request:ident) -> $answer:ident = $function:path,
            is $kind:ident $(($($argument:expr),+))?, about $target:ident, needs $privilege:ident
            $(, records $details:tt)?;
        )* }
        unbuilt { $($unbuilt:ident $unbuilt_method:ident($unread:ident) -> $refusal:ident;)* }
        unbuilt_streams { $($stream:ident -> $item:ident, is $stream_kind:ident;)* }
    ) => {
        /// The position of each call in [`CALLS`].
        enum Position { $($call,)* $($unbuilt,)* $($stream,)* }

        /// The table of all calls of the Milvus service.
        pub(crate) static CALLS: &[Call] = &[
            $(Call {
                name: stringify!($call),
                position: Position::$call as usize,
                kind: Kind::$kind $(($($argument),+))?,
                privilege: privilege!($privilege),
                decode: call::decode::<wire::$request>,
                handler: handler!($kind $request $answer $function),
                report: <wire::$answer as call::Report>::report,
            },)*
            $(unbuilt!($unbuilt $refusal Unbuilt),)*
            $(unbuilt!($stream $item $stream_kind),)*
        ];

        /// The call of this name.
        pub(crate) fn find(name: &str) -> Option<&'static Call> {
            let position = match name {
                $(stringify!($call) => Position::$call,)*
                $(stringify!($unbuilt) => Position::$unbuilt,)*
                $(stringify!($stream) => Position::$stream,)*
                _ => return None,
            };
            Some(&CALLS[position as usize])
        }

        $(impl AnyRequest for wire::$request {
            fn target(&self) -> Target<'_> {
                target!(self $target)
            }

            $(details!($details);)?
            travel_timestamp!($kind);
        })*

        #[expect(dead_code, reason = "it compiles only if the table has the types of the protocol")]
        fn check_types(service: &impl wire::milvus_service_server::MilvusService) {
            use tonic::{Request, Response, Status};
            fn answers<A>(_: impl Future<Output = Result<Response<A>, Status>>) {}
            $(answers::<wire::$answer>(service.$method(Request::new(wire::$request::default())));)*
            $(answers::<wire::$refusal>(service.$unbuilt_method(Request::new(wire::$unread::default())));)*
        }
    };
}

macro_rules! unbuilt {
    ($call:ident $answer:ident $kind:ident) => {
        Call {
            name: stringify!($call),
            position: Position::$call as usize,
            kind: Kind::$kind,
            privilege: None,
            decode: |_| Ok(Box::new(call::Unread)),
            handler: Handler::Plain(|_, _, _| call::refuse_unbuilt(stringify!($call))),
            report: <wire::$answer as call::Report>::report,
        }
    };
}

macro_rules! privilege {
    (login) => {
        None
    };
    ($privilege:ident) => {
        Some(Privilege::$privilege)
    };
}

/// Calls the function of a row with the arguments that its kind takes.
macro_rules! handler {
    (Search $($row:tt)*) => { handler!(@read $($row)*) };
    (Query $($row:tt)*) => { handler!(@read $($row)*) };
    (NamespaceRead $($row:tt)*) => { handler!(@read $($row)*) };
    (Write $($row:tt)*) => { handler!(@write $($row)*) };
    (NamespaceDrop $($row:tt)*) => { handler!(@write $($row)*) };
    (@read $request:ident $answer:ident $function:path) => {
        Handler::Read(|proxy, caller, request, meta, at| {
            let request = call::typed::<wire::$request>(request);
            call::erased::<wire::$answer>($function(proxy, caller, request, meta, at))
        })
    };
    (@write $request:ident $answer:ident $function:path) => {
        Handler::Write(|proxy, caller, request, meta| {
            let request = call::typed::<wire::$request>(request);
            call::erased::<wire::$answer>($function(proxy, caller, request, meta))
        })
    };
    (Access $request:ident $answer:ident $function:path) => {
        Handler::Plain(|proxy, caller, request| {
            let request = call::typed::<wire::$request>(request);
            call::erased::<wire::$answer>($function(&proxy.admission, caller, request))
        })
    };
    ($other:ident $request:ident $answer:ident $function:path) => {
        Handler::Plain(|proxy, caller, request| {
            let request = call::typed::<wire::$request>(request);
            call::erased::<wire::$answer>($function(proxy, caller, request))
        })
    };
}

/// The rules for targets that many requests name in the same way.
macro_rules! target {
    ($r:ident nothing) => {
        Target::Nothing
    };
    ($r:ident cluster) => {
        Target::Cluster
    };
    ($r:ident database) => {
        Target::Database(&$r.db_name)
    };
    ($r:ident collection) => {
        Target::collection(&$r.db_name, &$r.collection_name)
    };
    ($r:ident collection_or_database) => {
        Target::collection_or_database(&$r.db_name, &$r.collection_name)
    };
    ($r:ident collection_or_id) => {
        Target::Collection {
            database: &$r.db_name,
            name: &$r.collection_name,
            id: $r.collection_id,
        }
    };
    ($r:ident user) => {
        Target::User(&$r.username)
    };
    ($r:ident privilege_group) => {
        Target::Named(&$r.group_name)
    };
    ($r:ident resource_group) => {
        Target::Named(&$r.resource_group)
    };
    ($r:ident $function:ident) => {
        targets::$function($r)
    };
}

macro_rules! details {
    (($key:ident = $field:ident)) => {
        fn details(&self, _: &Caller) -> Details {
            vec![(stringify!($key), self.$field.clone())]
        }
    };
    ($function:ident) => {
        fn details(&self, caller: &Caller) -> Details {
            details::$function(self, caller)
        }
    };
}

macro_rules! travel_timestamp {
    (Search) => {
        travel_timestamp!(Query);
    };
    (Query) => {
        fn travel_timestamp(&self) -> u64 {
            self.travel_timestamp
        }
    };
    ($other:ident) => {};
}
