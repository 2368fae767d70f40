# JNA finds classes, fields and native methods by their names.
-keep class com.sun.jna.** { *; }
-keep class * extends com.sun.jna.** { *; }
-keep class * implements com.sun.jna.** { *; }
-keepclasseswithmembers class troupe.** { native <methods>; }
-keepattributes RuntimeVisibleAnnotations
-dontwarn java.awt.**
